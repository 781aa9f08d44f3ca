// Reads and writes a volume through its NBD socket, one request at a time.

import { once } from "node:events";
import { createConnection, type Socket } from "node:net";

export class Device {
  private readonly socket: Socket;

  private constructor(socket: Socket) {
    this.socket = socket;
  }

  static async open(path: string): Promise<Device> {
    const device = new Device(createConnection(path));
    await device.receive(18);
    // The fixed handshake without zeroes, and the export with the empty name.
    device.socket.write(
      Buffer.concat([Buffer.of(0, 0, 0, 3), Buffer.from("IHAVEOPT"), Buffer.of(0, 0, 0, 1, 0, 0, 0, 0)]),
    );
    await device.receive(10);
    return device;
  }

  /** Returns the error number; 0 for success. */
  async request(kind: "read" | "write", offset: number, length: number): Promise<number> {
    const head = Buffer.alloc(28);
    head.writeUInt32BE(0x25609513, 0);
    head.writeUInt16BE(kind === "write" ? 1 : 0, 6);
    head.writeBigUInt64BE(BigInt(offset), 16);
    head.writeUInt32BE(length, 24);
    this.socket.write(kind === "write" ? Buffer.concat([head, Buffer.alloc(length, "holdfast")]) : head);
    const error = (await this.receive(16)).readUInt32BE(4);
    if (kind === "read" && error === 0) await this.receive(length);
    return error;
  }

  close(): void {
    this.socket.destroy();
  }

  private async receive(length: number): Promise<Buffer> {
    let received = Buffer.alloc(0);
    while (received.length < length) {
      const part: Buffer | null = this.socket.read(Math.min(length - received.length, this.socket.readableLength) || 1);
      if (part) received = Buffer.concat([received, part]);
      else await once(this.socket, "readable", { signal: AbortSignal.timeout(60_000) });
    }
    return received;
  }
}
