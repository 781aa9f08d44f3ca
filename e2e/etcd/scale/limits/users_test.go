package limits

import (
	"context"
	"encoding/base64"
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
)

const (
	passwordBytesMax   = 72
	bcryptCostMax      = 14
	nameBytesMax       = 1024
	commonNameBytesMax = 64
	roleBytesMax       = 256 << 10

	password  = "secret"
	readWrite = clientv3.PermissionType(clientv3.PermReadWrite)
)

// Of the password, by their cost. They take seconds to compute.
var bcryptHashes = map[int]string{
	14: "$2a$14$abcdefghijklmnopqrstuug2/T3netL3BPRcnafSaAr9lEfTNoLyC",
	15: "$2a$15$abcdefghijklmnopqrstuuB1A/ENTI1pzO2sjUa3mRvMw8Yfwf38.",
}

func testPassword(f *fixture) {
	f.enableAuthentication()
	longestPassword := strings.Repeat("p", passwordBytesMax)
	text := fmt.Sprintf("at most %d bytes", passwordBytesMax)
	f.refused(codes.InvalidArgument, text, func() (any, error) { return f.client.UserAdd(f.ctx, "alice", longestPassword+"p") })
	f.ok(f.client.UserAdd(f.ctx, "alice", longestPassword))
	f.refused(codes.InvalidArgument, text, func() (any, error) {
		return f.client.UserChangePassword(f.ctx, "alice", longestPassword+"p")
	})
	f.logIn("alice", longestPassword)
	f.refused(codes.InvalidArgument, "authentication failed", func() (any, error) {
		return f.client.Authenticate(f.ctx, "alice", longestPassword[1:]+"q")
	})

	addWithHash := func(cost int) (any, error) {
		hash := base64.StdEncoding.EncodeToString([]byte(bcryptHashes[cost]))
		return pb.NewAuthClient(f.client.ActiveConnection()).UserAdd(f.ctx, &pb.AuthUserAddRequest{Name: "bob", HashedPassword: hash})
	}
	f.refused(codes.InvalidArgument, "cost of at most", func() (any, error) { return addWithHash(bcryptCostMax + 1) })
	f.ok(addWithHash(bcryptCostMax))
	f.logIn("bob", password)
}

func testNames(f *fixture) {
	f.enableAuthentication()
	name := strings.Repeat("n", nameBytesMax)
	text := fmt.Sprintf("at most %d bytes", nameBytesMax)
	f.refused(codes.InvalidArgument, text, func() (any, error) { return f.client.RoleAdd(f.ctx, name+"n") })
	f.refused(codes.InvalidArgument, text, func() (any, error) { return f.client.UserAdd(f.ctx, name+"n", password) })
	f.ok(f.client.RoleAdd(f.ctx, name))
	f.ok(f.client.RoleGrantPermission(f.ctx, name, "granted", "", readWrite))
	f.addUser(name, name)
	f.expectRights(f.logIn(name, password), f.client, "granted", "other")

	commonName := name[:commonNameBytesMax]
	f.refused(codes.Unknown, fmt.Sprintf("%d bytes", commonNameBytesMax), func() (any, error) {
		return f.holdfast.Credentials(f.ctx, f.keyspace.Name, commonName+"n")
	})
	f.addUser(commonName, name)
	credentials, err := f.holdfast.Credentials(f.ctx, f.keyspace.Name, commonName)
	f.must(err)
	keyspaceOfUser := *f.keyspace
	keyspaceOfUser.Credentials = credentials
	f.expectRights(f.ctx, f.newClient(&keyspaceOfUser), "granted", "other")
}

// The size of a role is that of etcd's message for it.
func testPermissions(f *fixture) {
	const keyBytes = 500
	f.enableAuthentication()
	f.ok(f.client.RoleAdd(f.ctx, "wide"))
	f.addUser("alice", "wide")
	grant := func(key string) (any, error) { return f.client.RoleGrantPermission(f.ctx, "wide", key, "", readWrite) }
	role := &authpb.Role{Name: []byte("wide")}
	var lastKey string
	for proto.Size(role) < roleBytesMax {
		lastKey = numberedKey("keys/", len(role.KeyPermission), keyBytes)
		permission := &authpb.Permission{PermType: clientv3.PermReadWrite, Key: []byte(lastKey)}
		role.KeyPermission = append(role.KeyPermission, permission)
		if freeBytes := roleBytesMax - proto.Size(role); freeBytes < 2*keyBytes {
			lastKey += strings.Repeat("x", freeBytes)
			permission.Key = []byte(lastKey)
			f.refused(codes.InvalidArgument, "grant prefixes", func() (any, error) { return grant(lastKey + "x") })
		}
		f.ok(grant(lastKey))
	}
	f.equal("bytes of the role", proto.Size(role), roleBytesMax)
	f.expectRights(f.logIn("alice", password), f.client, lastKey, lastKey+"x")

	f.ok(f.client.RoleRevokePermission(f.ctx, "wide", lastKey, ""))
	f.ok(f.client.RoleGrantPermission(f.ctx, "wide", "keys/", clientv3.GetPrefixRangeEnd("keys/"), readWrite))
	f.expectRights(f.logIn("alice", password), f.client, lastKey+"x", "other")
}

// The clients of the fixture are root by their certificates.
func (f *fixture) enableAuthentication() {
	f.addUser("root", "root")
	f.ok(f.client.AuthEnable(f.ctx))
}

func (f *fixture) addUser(name, role string) {
	f.Helper()
	f.ok(f.client.UserAdd(f.ctx, name, password))
	f.ok(f.client.UserGrantRole(f.ctx, name, role))
}

// Calls with the returned context have the token of the user.
func (f *fixture) logIn(name, password string) context.Context {
	f.Helper()
	response, err := f.client.Authenticate(f.ctx, name, password)
	f.must(err)
	return metadata.AppendToOutgoingContext(f.ctx, rpctypes.TokenFieldNameGRPC, response.Token)
}

func (f *fixture) expectRights(ctx context.Context, client *clientv3.Client, grantedKey, deniedKey string) {
	f.Helper()
	f.ok(client.Put(ctx, grantedKey, ""))
	f.refused(codes.PermissionDenied, "permission denied", func() (any, error) { return client.Put(ctx, deniedKey, "") })
}
