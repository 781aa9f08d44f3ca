// Uses the bucket that ../clients.sh provides with the AWS SDK for Go 2 and its default settings.
package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/feature/s3/transfermanager"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// A killed server leaves the route within a fraction of a second.
const (
	attemptsMax = 10
	pause       = 200 * time.Millisecond
)

var bucket = aws.String(os.Getenv("BUCKET_NAME"))

func main() {
	ctx := context.Background()
	client := s3.NewFromConfig(must(config.LoadDefaultConfig(ctx)), func(options *s3.Options) {
		options.UsePathStyle = true
	})
	data := make([]byte, 17<<20)
	must(rand.Read(data))
	checkTransfers(ctx, transfermanager.New(client), data)
	checkRange(ctx, client, "bytes=0-0", data[:1])
	checkRange(ctx, client, "bytes=-100", data[len(data)-100:])
	checkRange(ctx, client, "bytes=17000000-", data[17000000:])
	// The first part ends within this range.
	checkRange(ctx, client, "bytes=8388000-8388999", data[8388000:8389000])
	checkPresignedURLs(ctx, s3.NewPresignClient(client), data[:1000])
}

func checkTransfers(ctx context.Context, manager *transfermanager.Client, data []byte) {
	upload := &transfermanager.UploadObjectInput{Bucket: bucket, Key: key("parts"), Body: bytes.NewReader(data)}
	etag := aws.ToString(must(manager.UploadObject(ctx, upload)).ETag)
	if !strings.HasSuffix(etag, `-3"`) {
		log.Panicf("the ETag %s must be that of three parts", etag)
	}
	file := must(os.Create("copy"))
	defer file.Close()
	must(manager.DownloadObject(ctx, &transfermanager.DownloadObjectInput{Bucket: bucket, Key: key("parts"), WriterAt: file}))
	expectEqual(data, must(os.ReadFile("copy")))
}

func checkRange(ctx context.Context, client *s3.Client, byteRange string, expectedData []byte) {
	// The SDK does not repeat a download whose connection breaks within the body.
	data := despiteKills(func() ([]byte, error) {
		object := must(client.GetObject(ctx, &s3.GetObjectInput{Bucket: bucket, Key: key("parts"), Range: &byteRange}))
		defer object.Body.Close()
		return io.ReadAll(object.Body)
	})
	expectEqual(expectedData, data)
}

func checkPresignedURLs(ctx context.Context, signer *s3.PresignClient, data []byte) {
	put := must(signer.PresignPutObject(ctx, &s3.PutObjectInput{Bucket: bucket, Key: key("a b+ü")}))
	send(put, data)
	get := must(signer.PresignGetObject(ctx, &s3.GetObjectInput{Bucket: bucket, Key: key("a b+ü")}))
	expectEqual(data, send(get, nil))
}

// send returns the body of the answer, which must have the status 200.
func send(signedRequest *v4.PresignedHTTPRequest, body []byte) []byte {
	return despiteKills(func() ([]byte, error) {
		request := must(http.NewRequest(signedRequest.Method, signedRequest.URL, bytes.NewReader(body)))
		request.Header = signedRequest.SignedHeader
		request.Close = true
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return nil, err
		}
		defer response.Body.Close()
		answer, err := io.ReadAll(response.Body)
		if response.StatusCode != http.StatusOK {
			log.Panicf("%s %s answered %s: %s", request.Method, request.URL, response.Status, answer)
		}
		return answer, err
	})
}

// despiteKills repeats the action if its connection breaks. Any other error is final.
func despiteKills(action func() ([]byte, error)) []byte {
	for attempt := 1; ; attempt++ {
		data, err := action()
		var socketError *net.OpError
		isBroken := errors.As(err, &socketError) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
		if !isBroken || attempt == attemptsMax {
			return must(data, err)
		}
		time.Sleep(pause)
	}
}

func key(name string) *string {
	return aws.String(os.Getenv("PREFIX") + "/" + name)
}

func expectEqual(expectedData, data []byte) {
	if !bytes.Equal(expectedData, data) {
		log.Panicf("the %d bytes that were read must equal the %d that were written", len(data), len(expectedData))
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}
