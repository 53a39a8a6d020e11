// Package etcd runs embedded etcd with its default settings. Requests call the server directly,
// without gRPC.
package etcd

import (
	"context"
	"net"
	"net/url"
	"strconv"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"

	"flotilla/integration/peers/system"
)

// System is etcd.
var System = system.System{Name: "etcd", Forwards: true, Start: start}

type cluster [system.Nodes]*etcdserver.EtcdServer

func start(_ context.Context, dirs []string, _ int) (system.Cluster, error) {
	urls, err := freeURLs(2 * system.Nodes)
	if err != nil {
		return nil, err
	}

	var c cluster
	var members []string
	for i := range c {
		members = append(members, strconv.Itoa(i)+"="+urls[i].String())
	}

	for i := range c {
		cfg := embed.NewConfig()
		cfg.Name = strconv.Itoa(i)
		cfg.InitialCluster = strings.Join(members, ",")
		cfg.LogLevel = "fatal"
		cfg.Dir = dirs[i]
		peer := []url.URL{urls[i]}
		client := []url.URL{urls[system.Nodes+i]}
		cfg.ListenPeerUrls, cfg.AdvertisePeerUrls = peer, peer
		cfg.ListenClientUrls = client
		cfg.AdvertiseClientUrls = client
		e, err := embed.StartEtcd(cfg)
		if err != nil {
			return nil, err
		}
		c[i] = e.Server
	}
	return &c, nil
}

// freeURLs finds n free ports. They are not on 127.0.0.1, where an outgoing connection could take
// one before etcd listens.
func freeURLs(n int) (urls []url.URL, err error) {
	for range n {
		l, err := net.Listen("tcp", "127.0.23.79:0")
		if err != nil {
			return nil, err
		}
		defer l.Close()
		urls = append(urls, url.URL{Scheme: "http", Host: l.Addr().String()})
	}
	return urls, nil
}

func (c *cluster) Leaders() []int {
	for i, s := range c {
		if s.Leader() == s.MemberID() {
			return []int{i}
		}
	}
	return nil
}

func (c *cluster) Write(ctx context.Context, node, _ int, command []byte) error {
	_, err := c[node].Put(ctx, &etcdserverpb.PutRequest{
		Key:   command[:system.KeyBytes],
		Value: command[system.KeyBytes:],
	})
	return err
}

func (c *cluster) Read(ctx context.Context, node, _ int, key []byte) ([]byte, error) {
	reply, err := c[node].Range(ctx, &etcdserverpb.RangeRequest{Key: key})
	if err != nil || len(reply.Kvs) == 0 {
		return nil, err
	}
	return reply.Kvs[0].Value, nil
}

func (c *cluster) Counters() map[string]uint64 {
	sums := map[string]uint64{}
	for _, s := range c {
		sums["entries"] += s.CommittedIndex()
	}
	return sums
}
