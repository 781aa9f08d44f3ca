// Uses the store that ../clients.sh provides with the AWS SDK for Go 2 and its default settings.
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"reflect"
	"slices"
	"strconv"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
)

type item = map[string]types.AttributeValue

var table = aws.String(os.Getenv("TABLE_NAME"))

func main() {
	ctx := context.Background()
	client := dynamodb.NewFromConfig(must(config.LoadDefaultConfig(ctx)))
	createTable(ctx, client)
	transferUntilKill(ctx, client)
	checkCondition(ctx, client)
	checkPages(ctx, client)
}

func createTable(ctx context.Context, client *dynamodb.Client) {
	output, err := client.CreateTable(ctx, &dynamodb.CreateTableInput{
		TableName:            table,
		AttributeDefinitions: []types.AttributeDefinition{{AttributeName: aws.String("id"), AttributeType: "S"}},
		KeySchema:            []types.KeySchemaElement{{AttributeName: aws.String("id"), KeyType: types.KeyTypeHash}},
		BillingMode:          types.BillingModePayPerRequest,
	})
	// The SDK repeats a request whose answer is lost, and then finds its own table.
	if _, exists := errors.AsType[*types.ResourceInUseException](err); !exists {
		must(output, err)
	}
	waiter := dynamodb.NewTableExistsWaiter(client)
	must(waiter.WaitForOutput(ctx, &dynamodb.DescribeTableInput{TableName: table}, time.Minute))
}

// The SDK gives each transaction a token, so that it counts once however often it is sent.
func transferUntilKill(ctx context.Context, client *dynamodb.Client) {
	changes := map[string]int{"payer": -1, "payee": 1}
	var additions []types.TransactWriteItem
	for account, change := range changes {
		additions = append(additions, types.TransactWriteItem{Update: &types.Update{
			TableName:                 table,
			Key:                       key(account),
			UpdateExpression:          aws.String("ADD balance :change"),
			ExpressionAttributeValues: item{":change": number(change)},
		}})
	}
	killsSize := func() int64 { return must(os.Stat(os.Getenv("KILLS_FILE"))).Size() }
	formerSize := killsSize()
	isLast := false
	for transfers := 1; !isLast; transfers++ {
		isLast = killsSize() > formerSize
		must(client.TransactWriteItems(ctx, &dynamodb.TransactWriteItemsInput{TransactItems: additions}))
		for account, change := range changes {
			output := must(client.GetItem(ctx, &dynamodb.GetItemInput{TableName: table, Key: key(account)}))
			expect(number(change*transfers), output.Item["balance"])
		}
	}
}

func checkCondition(ctx context.Context, client *dynamodb.Client) {
	_, err := client.DeleteItem(ctx, &dynamodb.DeleteItemInput{
		TableName:                           table,
		Key:                                 key("payer"),
		ConditionExpression:                 aws.String("attribute_not_exists(balance)"),
		ReturnValuesOnConditionCheckFailure: types.ReturnValuesOnConditionCheckFailureAllOld,
	})
	failure, hasFailed := errors.AsType[*types.ConditionalCheckFailedException](err)
	if !hasFailed {
		log.Panicf("expected a failed condition, and got %v", err)
	}
	expect(key("payer")["id"], failure.Item["id"])
}

func checkPages(ctx context.Context, client *dynamodb.Client) {
	var ids []string
	pages := dynamodb.NewScanPaginator(client, &dynamodb.ScanInput{TableName: table, Limit: aws.Int32(1)})
	for pages.HasMorePages() {
		for _, account := range must(pages.NextPage(ctx)).Items {
			ids = append(ids, account["id"].(*types.AttributeValueMemberS).Value)
		}
	}
	slices.Sort(ids)
	expect([]string{"payee", "payer"}, ids)
}

func key(account string) item {
	return item{"id": &types.AttributeValueMemberS{Value: account}}
}

func number(value int) types.AttributeValue {
	return &types.AttributeValueMemberN{Value: strconv.Itoa(value)}
}

func expect[T any](expected, actual T) {
	if !reflect.DeepEqual(expected, actual) {
		log.Panicf("expected %v, and got %v", expected, actual)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}
