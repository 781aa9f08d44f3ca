import java.util.Objects;
import java.util.Random;

/** The bucket that ../clients.sh provides, the data for it, and the comparison of what comes back. */
final class Store {
    static final String ENDPOINT = System.getenv("AWS_ENDPOINT_URL");
    static final String BUCKET = System.getenv("BUCKET_NAME");

    private Store() {
    }

    static String key(String name) {
        return System.getenv("PREFIX") + "/" + name;
    }

    static byte[] randomBytes(int count) {
        byte[] data = new byte[count];
        new Random().nextBytes(data);
        return data;
    }

    static void expect(Object expected, Object actual) {
        if (!Objects.deepEquals(expected, actual)) {
            throw new AssertionError("expected " + expected + ", and got " + actual);
        }
    }
}
