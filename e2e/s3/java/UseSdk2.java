import java.net.URI;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import software.amazon.awssdk.core.sync.RequestBody;
import software.amazon.awssdk.services.s3.S3Client;
import software.amazon.awssdk.services.s3.model.CompletedPart;
import software.amazon.awssdk.services.s3.model.GetObjectRequest;
import software.amazon.awssdk.services.s3.model.PutObjectRequest;
import software.amazon.awssdk.services.s3.model.S3Exception;
import software.amazon.awssdk.services.s3.model.UploadPartRequest;
import software.amazon.awssdk.utils.Md5Utils;

/** Uses the bucket with the AWS SDK for Java 2 and its default settings. */
final class UseSdk2 {
    private static final int PART_BYTES = 5 << 20;
    private static final S3Client S3 =
        S3Client.builder().endpointOverride(URI.create(Store.ENDPOINT)).forcePathStyle(true).build();

    public static void main(String[] arguments) {
        checkObject();
        checkParts();
        // A customer's key must not travel in the clear.
        if (Store.ENDPOINT.startsWith("https:")) {
            checkCustomerKey();
        }
    }

    private static void checkObject() {
        String key = Store.key("a b+%");
        byte[] data = Store.randomBytes(300_000);
        Map<String, String> metadata = Map.of("kind", "whole");
        S3.putObject(put(key).metadata(metadata).build(), RequestBody.fromBytes(data));
        Store.expect(data, read(get(key)));
        Store.expect(Arrays.copyOfRange(data, 10, 20), read(get(key).range("bytes=10-19")));
        Store.expect(metadata, S3.headObject(request -> request.bucket(Store.BUCKET).key(key)).metadata());
        Store.expect(1, S3.listObjectsV2(request -> request.bucket(Store.BUCKET).prefix(key)).keyCount());
        S3.deleteObject(request -> request.bucket(Store.BUCKET).key(key));
        Store.expect(404, statusOf(get(key)));
    }

    private static void checkParts() {
        String key = Store.key("parts");
        byte[] data = Store.randomBytes(2 * PART_BYTES);
        String uploadId = S3.createMultipartUpload(request -> request.bucket(Store.BUCKET).key(key)).uploadId();
        List<CompletedPart> parts = new ArrayList<>();
        for (int number = 1; number <= 2; number++) {
            byte[] part = Arrays.copyOfRange(data, (number - 1) * PART_BYTES, number * PART_BYTES);
            UploadPartRequest request =
                UploadPartRequest.builder().bucket(Store.BUCKET).key(key).uploadId(uploadId).partNumber(number).build();
            String etag = S3.uploadPart(request, RequestBody.fromBytes(part)).eTag();
            parts.add(CompletedPart.builder().partNumber(number).eTag(etag).build());
        }
        S3.completeMultipartUpload(request ->
            request.bucket(Store.BUCKET).key(key).uploadId(uploadId).multipartUpload(upload -> upload.parts(parts)));
        Store.expect(data, read(get(key)));
    }

    private static void checkCustomerKey() {
        String key = Store.key("encrypted");
        byte[] data = Store.randomBytes(300_000);
        byte[] secret = Store.randomBytes(32);
        PutObjectRequest request = put(key)
            .sseCustomerAlgorithm("AES256")
            .sseCustomerKey(Base64.getEncoder().encodeToString(secret))
            .sseCustomerKeyMD5(Md5Utils.md5AsBase64(secret))
            .build();
        String confirmedDigest = S3.putObject(request, RequestBody.fromBytes(data)).sseCustomerKeyMD5();
        Store.expect(request.sseCustomerKeyMD5(), confirmedDigest);
        Store.expect(data, read(get(key, secret)));
        Store.expect(Arrays.copyOfRange(data, 70_001, 140_000), read(get(key, secret).range("bytes=70001-139999")));
        Store.expect(400, statusOf(get(key)));
        // Servers differ in the status for a wrong key.
        Store.expect(true, List.of(400, 403).contains(statusOf(get(key, Store.randomBytes(32)))));
    }

    private static PutObjectRequest.Builder put(String key) {
        return PutObjectRequest.builder().bucket(Store.BUCKET).key(key);
    }

    private static GetObjectRequest.Builder get(String key) {
        return GetObjectRequest.builder().bucket(Store.BUCKET).key(key);
    }

    private static GetObjectRequest.Builder get(String key, byte[] secret) {
        return get(key)
            .sseCustomerAlgorithm("AES256")
            .sseCustomerKey(Base64.getEncoder().encodeToString(secret))
            .sseCustomerKeyMD5(Md5Utils.md5AsBase64(secret));
    }

    private static byte[] read(GetObjectRequest.Builder request) {
        return S3.getObjectAsBytes(request.build()).asByteArray();
    }

    private static int statusOf(GetObjectRequest.Builder request) {
        try {
            return S3.getObjectAsBytes(request.build()).response().sdkHttpResponse().statusCode();
        } catch (S3Exception refusal) {
            return refusal.statusCode();
        }
    }
}
