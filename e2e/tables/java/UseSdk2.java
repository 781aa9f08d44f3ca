import java.io.File;
import java.util.List;
import java.util.Map;
import software.amazon.awssdk.services.dynamodb.DynamoDbClient;
import software.amazon.awssdk.services.dynamodb.model.AttributeDefinition;
import software.amazon.awssdk.services.dynamodb.model.AttributeValue;
import software.amazon.awssdk.services.dynamodb.model.CancellationReason;
import software.amazon.awssdk.services.dynamodb.model.KeySchemaElement;
import software.amazon.awssdk.services.dynamodb.model.ResourceInUseException;
import software.amazon.awssdk.services.dynamodb.model.TransactWriteItem;
import software.amazon.awssdk.services.dynamodb.model.TransactionCanceledException;

/** Uses the store that ../clients.sh provides with the AWS SDK for Java 2 and its default settings. */
final class UseSdk2 {
    private static final String TABLE = System.getenv("TABLE_NAME");
    private static final File KILLS = new File(System.getenv("KILLS_FILE"));
    private static final DynamoDbClient CLIENT = DynamoDbClient.create();

    public static void main(String[] arguments) {
        createTable();
        transferUntilKill();
        checkCancellation();
        var items = CLIENT.scanPaginator(scan -> scan.tableName(TABLE).limit(1)).items();
        expect(List.of("payee", "payer"), items.stream().map(item -> item.get("id").s()).sorted().toList());
    }

    private static void createTable() {
        try {
            CLIENT.createTable(table -> table.tableName(TABLE).billingMode("PAY_PER_REQUEST")
                .attributeDefinitions(AttributeDefinition.builder().attributeName("id").attributeType("S").build())
                .keySchema(KeySchemaElement.builder().attributeName("id").keyType("HASH").build()));
        } catch (ResourceInUseException error) {
            // The SDK repeats a request whose answer is lost, and then finds its own table.
            expect(true, error.numAttempts() > 1);
        }
        CLIENT.waiter().waitUntilTableExists(table -> table.tableName(TABLE));
    }

    /** The SDK gives each transaction a token, so that it counts once however often it is sent. */
    private static void transferUntilKill() {
        long formerLength = KILLS.length();
        boolean isLast = false;
        for (int transfers = 1; !isLast; transfers++) {
            isLast = KILLS.length() > formerLength;
            CLIENT.transactWriteItems(request -> request.transactItems(addition("payer", -1), addition("payee", 1)));
            expect(List.of(-transfers, transfers), List.of(balance("payer"), balance("payee")));
        }
    }

    private static void checkCancellation() {
        TransactWriteItem failingCheck = TransactWriteItem.builder().conditionCheck(check -> check.tableName(TABLE)
            .key(key("payer")).conditionExpression("attribute_not_exists(id)")).build();
        try {
            CLIENT.transactWriteItems(request -> request.transactItems(addition("third", 1), failingCheck));
            throw new AssertionError("the condition was ignored");
        } catch (TransactionCanceledException error) {
            List<String> codes = error.cancellationReasons().stream().map(CancellationReason::code).toList();
            expect(List.of("None", "ConditionalCheckFailed"), codes);
        }
    }

    private static TransactWriteItem addition(String account, int change) {
        return TransactWriteItem.builder().update(update -> update.tableName(TABLE).key(key(account))
            .updateExpression("ADD balance :change")
            .expressionAttributeValues(Map.of(":change", AttributeValue.fromN(Integer.toString(change))))).build();
    }

    private static int balance(String account) {
        var item = CLIENT.getItem(request -> request.tableName(TABLE).key(key(account))).item();
        return Integer.parseInt(item.get("balance").n());
    }

    private static Map<String, AttributeValue> key(String account) {
        return Map.of("id", AttributeValue.fromS(account));
    }

    private static void expect(Object expected, Object actual) {
        if (!expected.equals(actual)) {
            throw new AssertionError("expected " + expected + ", and got " + actual);
        }
    }
}
