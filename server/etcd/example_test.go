package etcd_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"flotilla"
	"flotilla/kv"
	"flotilla/mvcc"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/keyspaces"
)

// Example runs a node with one keyspace, and writes to it as a client of etcd.
func Example() {
	must := func(err error) {
		if err != nil {
			panic(err)
		}
	}
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "keyspaces-")
	must(err)
	defer os.RemoveAll(dir)

	ca, err := pki.CreateCA("flotilla")
	must(err)
	bundle, err := ca.IssueNode("flotilla", 1, []string{"127.0.0.1"}, time.Hour)
	must(err)
	must(bundle.WriteDir(dir + "/tls"))
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(err)

	cfg := flotilla.Config{
		Dir:        dir,
		NodeID:     1,
		Bootstrap:  true,
		Groups:     1,
		Listen:     "127.0.0.1:0",
		EtcdAddr:   "http://" + listener.Addr().String(),
		NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return kv.New() },
	}
	node, err := keyspaces.Open(&cfg, mvcc.Options{})
	must(err)
	host, err := flotilla.Open(ctx, cfg)
	must(err)
	node.Start(host)
	server, err := etcd.Serve(listener, node, etcd.Config{Plain: true})
	must(err)
	must(host.WaitReady(ctx))
	_, err = host.Admin().CreateKeyspace(ctx, etcd.DefaultKeyspace)
	must(err)

	conn, err := grpc.NewClient(server.Addr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(err)
	put, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("greeting"), Value: []byte("hello")})
	must(err)
	fmt.Println("revision", put.Header.Revision)

	must(errors.Join(conn.Close(), server.Close(ctx), host.Close(ctx), node.Close()))
	// Output: revision 2
}
