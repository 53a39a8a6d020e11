// Command floor does the least that a replicated, synced put can do. It has gRPC, QUIC and a sync
// at each of three nodes, but no Raft, no store and no checks. The benchmark's table compares the
// CPU time of a put with it, which shows how much tuning could win at most.
//
// Node 1 always leads, and the others forward their puts to it. It gathers puts into a batch, sends
// that to both followers, and syncs it. It answers once one follower has synced the batch too.
// Nothing is ever read back, and any error ends the process.
//
// It takes the flags with which package rig starts etcd, so that it needs no launcher of its own.
// It runs only on loopback, because its nodes do not authenticate each other.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"net"
	"net/netip"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla/internal/sys/timerslack"
)

func main() {
	var (
		id        = flag.Int("name", leader, "the node's number, from 1 to 3")
		dir       = flag.String("data-dir", "", "`directory` for the node's log")
		clientURL = flag.String("listen-client-urls", "", "`URL` for puts")
		peerURL   = flag.String("listen-peer-urls", "", "`URL` for the other nodes")
		members   = flag.String("initial-cluster", "", "all nodes, as `NUMBER=URL,...`")
	)
	flag.Bool("enable-pprof", false, "ignored")
	for _, name := range []string{"advertise-client-urls", "initial-advertise-peer-urls", "log-level"} {
		flag.String(name, "", "ignored")
	}
	flag.Parse()
	if *id < 1 || *id > nodes {
		log.Fatalf("-name must be from 1 to %d", nodes)
	}
	clientAddr, peerAddr := loopback(*clientURL), forUDP(loopback(*peerURL))
	leaderAddr := forUDP(loopback(urlOf(leader, *members)))
	timerslack.Widen() // as a node does, or the floor would pay for wake-ups that flotilla saves

	file, err := createLog(*dir)
	check(err)
	streams, err := connect(context.Background(), *id, peerAddr, leaderAddr)
	check(err)
	listener, err := net.Listen("tcp", clientAddr.String())
	check(err)

	// The windows are flotilla's. Workers spare each put a new goroutine, whose stack must grow.
	server := grpc.NewServer(
		grpc.StaticStreamWindowSize(64<<10),
		grpc.StaticConnWindowSize(4<<20),
		grpc.NumStreamWorkers(512),
	)
	pb.RegisterKVServer(server, startNode(*id, file, streams))
	check(server.Serve(listener))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// urlOf finds a node in the list of members. It returns "" if the node is missing.
func urlOf(id int, members string) string {
	for member := range strings.SplitSeq(members, ",") {
		if url, ok := strings.CutPrefix(member, fmt.Sprint(id, "=")); ok {
			return url
		}
	}
	return ""
}

// loopback returns the address in url, and ends the process unless that is on loopback.
func loopback(url string) netip.AddrPort {
	addr, err := netip.ParseAddrPort(strings.TrimPrefix(url, "http://"))
	if err != nil || !addr.Addr().IsLoopback() {
		log.Fatalf("%q is no URL like http://127.0.0.1:2379", url)
	}
	return addr
}

// forUDP returns the same port at the next address of loopback. The rig reserves a port for etcd's
// TCP by holding it for UDP, so the address itself is taken.
func forUDP(addr netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(addr.Addr().Next(), addr.Port())
}
