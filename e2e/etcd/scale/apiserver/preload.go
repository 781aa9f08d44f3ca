package main

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/encoding/protowire"

	"holdfast/scale/cluster"
)

const (
	namespacePrefix = "scale-"
	preloadedPrefix = "preloaded-"
	storagePrefix   = "/registry/configmaps/"
)

// Writes the objects straight into the storage, which takes seconds instead of minutes.
func preload(ctx context.Context, storage *clientv3.Client) error {
	return cluster.Fill(ctx, storage, *objectCount, func(index int) (string, string) {
		name := fmt.Sprintf("%s%08d", preloadedPrefix, index)
		uid := fmt.Sprintf("00000000-0000-4000-8000-%012d", index)
		return storageKey(namespaceOf(index), name), encodeConfigMap(namespaceOf(index), name, uid)
	})
}

// Objects and watchers go to the namespaces in turn.
func namespaceOf(index int) string {
	return fmt.Sprintf("%s%05d", namespacePrefix, index%*namespaceCount)
}

func storageKey(namespace, name string) string {
	return storagePrefix + namespace + "/" + name
}

func randomPayload() string {
	content := make([]byte, *payloadBytes)
	rand.Read(content)
	return base64.StdEncoding.EncodeToString(content)[:*payloadBytes]
}

// kube-apiserver stores four bytes of magic, and the message runtime.Unknown with the type and the object. The numbers
// are those of generated.proto in k8s.io/apimachinery and k8s.io/api/core/v1.
func encodeConfigMap(namespace, name, uid string) string {
	creationTime := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), uint64(time.Now().Unix()))
	objectMeta := slices.Concat(field(1, name), field(3, namespace), field(5, uid), field(8, creationTime))
	dataEntry := slices.Concat(field(1, "payload"), field(2, randomPayload()))
	configMap := slices.Concat(field(1, objectMeta), field(2, dataEntry))
	typeMeta := slices.Concat(field(1, "v1"), field(2, "ConfigMap"))
	return "k8s\x00" + string(slices.Concat(field(1, typeMeta), field(2, configMap)))
}

func field[T string | []byte](number protowire.Number, content T) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), []byte(content))
}
