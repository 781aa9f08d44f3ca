import com.amazonaws.client.builder.AwsClientBuilder.EndpointConfiguration;
import com.amazonaws.services.s3.AmazonS3;
import com.amazonaws.services.s3.AmazonS3ClientBuilder;
import com.amazonaws.services.s3.iterable.S3Objects;
import com.amazonaws.services.s3.model.CopyObjectRequest;
import com.amazonaws.services.s3.model.ObjectMetadata;
import com.amazonaws.services.s3.model.S3Object;
import com.amazonaws.services.s3.model.S3ObjectSummary;
import com.amazonaws.services.s3.transfer.TransferManager;
import com.amazonaws.services.s3.transfer.TransferManagerBuilder;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;

/** Uses the bucket with the AWS SDK for Java 1 and its default settings. */
final class UseSdk1 {
    private static final int DOWNLOAD_ATTEMPTS_MAX = 3;
    private static final AmazonS3 S3 = AmazonS3ClientBuilder.standard()
        .withEndpointConfiguration(new EndpointConfiguration(Store.ENDPOINT, System.getenv("AWS_REGION")))
        .enablePathStyleAccess()
        .build();

    public static void main(String[] arguments) throws IOException, InterruptedException {
        checkParts();
        for (String directory : List.of("hour=10%3A00/", "c++/", "100%/", "a b/")) {
            checkPages(Store.key(directory));
        }
        checkCopyWithMetadata();
    }

    private static void checkParts() throws IOException, InterruptedException {
        String key = Store.key("parts");
        byte[] data = Store.randomBytes(17 << 20);
        Path file = Files.write(Path.of("parts"), data);
        TransferManager transfers = TransferManagerBuilder.standard().withS3Client(S3).build();
        try {
            String etag = transfers.upload(Store.BUCKET, key, file.toFile()).waitForUploadResult().getETag();
            Store.expect(true, etag.endsWith("-4"));
        } finally {
            transfers.shutdownNow(false);
        }
        Store.expect(data, read(key));
    }

    /** The SDK decodes the prefix in each page, and asks for the next page with the result. */
    private static void checkPages(String prefix) {
        List<String> writtenKeys = new ArrayList<>();
        for (int number = 0; number < 5; number++) {
            S3.putObject(Store.BUCKET, prefix + number, "text");
            writtenKeys.add(prefix + number);
        }
        List<String> listedKeys = new ArrayList<>();
        for (S3ObjectSummary summary : S3Objects.withPrefix(S3, Store.BUCKET, prefix).withBatchSize(2)) {
            listedKeys.add(summary.getKey());
        }
        Store.expect(writtenKeys, listedKeys);
    }

    /** The SDK sends the headers of the answer back, and recognises some only in Amazon's spelling. */
    private static void checkCopyWithMetadata() throws IOException {
        String source = Store.key("source");
        String copy = Store.key("copy");
        S3.putObject(Store.BUCKET, source, "text");
        ObjectMetadata metadata = S3.getObjectMetadata(Store.BUCKET, source);
        metadata.addUserMetadata("kind", "copy");
        S3.copyObject(new CopyObjectRequest(Store.BUCKET, source, Store.BUCKET, copy).withNewObjectMetadata(metadata));
        ObjectMetadata copyMetadata = S3.getObjectMetadata(Store.BUCKET, copy);
        Store.expect("copy", copyMetadata.getUserMetaDataOf("kind"));
        Store.expect("text/plain", copyMetadata.getContentType());
        Store.expect("text".getBytes(), read(copy));
    }

    /** The SDK does not repeat a download whose connection breaks within the body. */
    private static byte[] read(String key) throws IOException {
        for (int attempt = 1; ; attempt++) {
            try (S3Object object = S3.getObject(Store.BUCKET, key)) {
                return object.getObjectContent().readAllBytes();
            } catch (IOException error) {
                if (attempt == DOWNLOAD_ATTEMPTS_MAX) {
                    throw error;
                }
            }
        }
    }
}
