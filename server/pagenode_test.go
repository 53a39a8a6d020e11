//go:build e2e

package server_test

import (
	"testing"

	"google.golang.org/grpc"

	"flotilla/server"
	"flotilla/server/etcd/etcdtest"
)

func TestKeysInBrowser(t *testing.T) {
	server.CheckKeysInBrowser(t, func() (string, *grpc.ClientConn) {
		c := etcdtest.Start(t, etcdtest.Options{Complete: true})
		return "http://" + c.Node(1).HTTPAddr, c.Dial(1, "default")
	})
}
