import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Election;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.Lock;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.election.CampaignResponse;
import io.etcd.jetcd.kv.GetResponse;
import io.etcd.jetcd.lock.LockResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.CloseableClient;
import io.etcd.jetcd.support.Observers;
import io.etcd.jetcd.watch.WatchEvent;
import java.io.File;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import javax.net.ssl.SSLException;

/** The test program for jetcd, which resumes watchers and renews leases by itself. See ../take_over.py. */
final class UseJetcd {
    /** For locks and elections, whose leases are not renewed. */
    private static final long LONG_LEASE_SECONDS = 3600;

    private final Client client;
    private final KV keys;

    private UseJetcd(Client client) {
        this.client = client;
        this.keys = client.getKVClient();
    }

    public static void main(String[] arguments) {
        // The threads of the library would keep the process alive.
        try (Client client = connect()) {
            UseJetcd test = new UseJetcd(client);
            test.checkKeys();
            test.checkPages();
            test.checkLock();
            test.checkElection();
            test.outlastTakeOver();
        } catch (SSLException | RuntimeException | AssertionError error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    private static Client connect() throws SSLException {
        return Client.builder()
            .endpoints(System.getenv("ENDPOINTS").split(","))
            .sslContext(tls -> tls
                .trustManager(new File("ca.crt"))
                .keyManager(new File("tls.crt"), new File("tls.key")))
            .build();
    }

    private void checkKeys() {
        keys.put(bytes("color"), bytes("red")).join();
        expect(true, replaceRed("blue"));
        expect(false, replaceRed("green"));
        expect(List.of(bytes("blue")), values("color"));
        keys.delete(bytes("color")).join();
        expect(List.of(), values("color"));
    }

    private void checkPages() {
        List<ByteSequence> names = IntStream.range(10, 35).mapToObj(number -> bytes("items/" + number)).toList();
        names.forEach(name -> keys.put(name, ByteSequence.EMPTY).join());
        GetOption option = GetOption.builder().withRange(bytes("items0")).withLimit(10).build();
        List<List<ByteSequence>> pages = new ArrayList<>();
        ByteSequence start = bytes("items/");
        GetResponse response;
        do {
            response = keys.get(start, option).join();
            List<ByteSequence> page = response.getKvs().stream().map(KeyValue::getKey).toList();
            pages.add(page);
            start = page.getLast().concat(bytes("\0"));
        } while (response.isMore());
        expect(List.of(names.subList(0, 10), names.subList(10, 20), names.subList(20, 25)), pages);
    }

    private void checkLock() {
        Lock locks = client.getLockClient();
        LockResponse first = locks.lock(bytes("lock"), grant(LONG_LEASE_SECONDS)).join();
        CompletableFuture<LockResponse> second = locks.lock(bytes("lock"), grant(LONG_LEASE_SECONDS));
        awaitTwoContenders("lock/");
        long releaseRevision = locks.unlock(first.getKey()).join().getHeader().getRevision();
        expect(releaseRevision, second.join().getHeader().getRevision());
        locks.unlock(second.join().getKey()).join();
    }

    private void checkElection() {
        Election election = client.getElectionClient();
        ByteSequence name = bytes("scheduler");
        CampaignResponse first = election.campaign(name, grant(LONG_LEASE_SECONDS), bytes("a")).join();
        CompletableFuture<CampaignResponse> second = election.campaign(name, grant(LONG_LEASE_SECONDS), bytes("b"));
        awaitTwoContenders("scheduler/");
        expect(bytes("a"), election.leader(name).join().getKv().getValue());
        expect(false, second.isDone());
        election.resign(first.getLeader()).join();
        CampaignResponse successor = second.join();
        expect(bytes("b"), election.leader(name).join().getKv().getValue());
        election.resign(successor.getLeader()).join();
    }

    private void outlastTakeOver() {
        long lease = grant(Long.parseLong(System.getenv("LEASE_SECONDS")));
        CloseableClient renewal = client.getLeaseClient().keepAlive(lease, Observers.observer(response -> { }));
        PutOption withLease = PutOption.builder().withLeaseId(lease).build();
        long revision = keys.put(bytes("leased"), bytes("alive"), withLease).join().getHeader().getRevision();
        CompletableFuture<Void> deletion = new CompletableFuture<>();
        WatchOption option = WatchOption.builder().withRevision(revision + 1).build();
        Watch.Watcher watcher = client.getWatchClient().watch(bytes("counter"), option, response -> {
            for (WatchEvent event : response.getEvents()) {
                if (event.getEventType() == WatchEvent.EventType.DELETE) {
                    System.out.println("deleted");
                    deletion.complete(null);
                } else {
                    System.out.println(event.getKeyValue().getValue().toString(UTF_8));
                }
            }
        });
        System.out.println("watching");
        deletion.join();
        expect(List.of(bytes("alive")), values("leased"));
        watcher.close();
        renewal.close();
        client.getLeaseClient().revoke(lease).join();
    }

    private boolean replaceRed(String value) {
        Cmp isRed = new Cmp(bytes("color"), Cmp.Op.EQUAL, CmpTarget.value(bytes("red")));
        Op put = Op.put(bytes("color"), bytes(value), PutOption.DEFAULT);
        return keys.txn().If(isRed).Then(put).commit().join().isSucceeded();
    }

    private List<ByteSequence> values(String key) {
        return keys.get(bytes(key)).join().getKvs().stream().map(KeyValue::getValue).toList();
    }

    private long grant(long seconds) {
        return client.getLeaseClient().grant(seconds).join().getID();
    }

    private void awaitTwoContenders(String prefix) {
        GetOption option = GetOption.builder().isPrefix(true).build();
        while (keys.get(bytes(prefix), option).join().getCount() < 2) {
            Thread.yield();
        }
    }

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }

    private static <T> void expect(T expected, T actual) {
        if (!expected.equals(actual)) {
            throw new AssertionError("the result must be " + expected + ", not " + actual);
        }
    }
}
