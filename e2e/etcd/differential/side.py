"""One side of the comparison, etcd or a keyspace, and the two ways to call it."""

import http.client
import json
from collections.abc import Generator
from contextlib import closing

import grpc
from google.protobuf.json_format import MessageToDict
from google.protobuf.message_factory import GetMessageClass

from cluster import WAIT_SECONDS_MAX, Failure, wait_for
from differential.call import METHODS, Answer, Call, Refusal, shorten

CHANNEL_OPTIONS = [
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 300),
]
JSON_PATHS = {
    "Range": "kv/range",
    "Put": "kv/put",
    "DeleteRange": "kv/deleterange",
    "Txn": "kv/txn",
    "Compact": "kv/compaction",
    "Watch": "watch",
    "LeaseGrant": "lease/grant",
    "LeaseRevoke": "lease/revoke",
    "LeaseKeepAlive": "lease/keepalive",
    "LeaseTimeToLive": "lease/timetolive",
    "LeaseLeases": "lease/leases",
    "UserGet": "auth/user/get",
    "UserList": "auth/user/list",
    "UserGrantRole": "auth/user/grant",
    "UserRevokeRole": "auth/user/revoke",
    "RoleAdd": "auth/role/add",
    "RoleDelete": "auth/role/delete",
    "RoleGet": "auth/role/get",
    "RoleList": "auth/role/list",
    "RoleGrantPermission": "auth/role/grant",
    "RoleRevokePermission": "auth/role/revoke",
}
UNAVAILABLE = grpc.StatusCode.UNAVAILABLE.value[0]

Answers = Generator[Answer]


class Disconnected(Failure):
    """The connection failed, or the server is unavailable."""


class Side:
    def __init__(self, name: str, endpoints: list[str]) -> None:
        self.name = name
        self._addresses = [endpoint.removeprefix("http://") for endpoint in endpoints]
        self._channels = [grpc.insecure_channel(address, CHANNEL_OPTIONS) for address in self._addresses]
        self._tokens: dict[str | None, str] = {}

    def answers_everywhere(self) -> bool:
        try:
            for server in range(len(self._addresses)):
                self.ask(Call("Range", {"key": b"a"}, server=server))
        except Disconnected:
            return False
        return True

    def wait_for_servers(self) -> None:
        wait_for(f"an answer from each server of {self.name}", self.answers_everywhere)

    def log_in(self, user: str, password: str) -> None:
        answer = self.ask(Call("Authenticate", {"name": user, "password": password}, user=None))
        if isinstance(answer, Refusal):
            raise Failure(f"{user} cannot log in at {self.name}: {answer}")
        self._tokens[user] = answer["token"]

    def ask(self, call: Call) -> Answer:
        with closing(self.stream(call)) as answers:
            return next(answers)

    def stream(self, call: Call) -> Answers:
        """Sends one request. Reading beyond the last answer raises `Disconnected`."""
        send = self._over_json if call.over_json else self._over_grpc
        with closing(send(call, call.server % len(self._addresses), self._tokens.get(call.user))) as answers:
            for answer in answers:
                if isinstance(answer, Refusal) and answer.code == UNAVAILABLE:
                    raise Disconnected(f"{self.name}: {answer.message}\n  call:     {shorten(call)}")
                yield answer
        raise Disconnected(f"{self.name}: the stream has ended\n  call:     {shorten(call)}")

    def close(self) -> None:
        for channel in self._channels:
            channel.close()

    def _over_grpc(self, call: Call, server: int, token: str | None) -> Answers:
        method = METHODS[call.method]
        path = f"/{method.containing_service.full_name}/{method.name}"
        # On the wire, a unary call is a stream of one message.
        send: grpc.UnaryStreamMultiCallable[bytes, bytes] = self._channels[server].unary_stream(path)
        metadata = (("token", token),) if token else ()
        responses = send(call.message().SerializeToString(), metadata=metadata, timeout=WAIT_SECONDS_MAX)
        try:
            # The status of a unary call is part of its answer.
            for response in responses if method.server_streaming else list(responses):
                yield MessageToDict(GetMessageClass(method.output_type).FromString(response), preserving_proto_field_name=True)
        except grpc.RpcError as error:
            yield Refusal(error.code().value[0], error.details() or "")
        finally:
            responses.cancel()

    def _over_json(self, call: Call, server: int, token: str | None) -> Answers:
        body = json.dumps(MessageToDict(call.message(), preserving_proto_field_name=True))
        is_stream = METHODS[call.method].server_streaming
        try:
            with closing(http.client.HTTPConnection(self._addresses[server], timeout=WAIT_SECONDS_MAX)) as connection:
                connection.request("POST", f"/v3/{JSON_PATHS[call.method]}", body, {"Authorization": token} if token else {})
                response = connection.getresponse()
                for line in response:
                    if is_stream and response.status == http.client.OK and not line.endswith(b"\n"):
                        raise http.client.IncompleteRead(line)
                    fields = json.loads(line)
                    if response.status == http.client.OK and "error" not in fields:
                        yield fields["result"] if is_stream else fields
                    else:
                        status = fields["error"] if is_stream else fields
                        yield Refusal(status["code"], status["message"], response.status)
        except (ConnectionError, http.client.IncompleteRead) as error:
            yield Refusal(UNAVAILABLE, repr(error))
