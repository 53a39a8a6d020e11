//go:build e2e

package integration

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"
)

// oldEtcdPorts is where the ports of etcd begin in a pageRunner's block: three for clients, then
// three for peers.
const oldEtcdPorts = 30

// migrate follows a page on migration with an etcd of three members, and with a client that writes
// until the page ends or has the step "kill-node forgotten". Every write that etcd has acknowledged
// to it must be in the keyspace.
func (r *pageRunner) migrate(blocks []block) {
	r.startOldEtcd()
	ctx, stop := context.WithCancel(r.t.Context())
	defer stop()
	client := r.oldEtcdClient()
	began := make(chan struct{})
	written := make(chan []string, 1)
	go func() { written <- keepPutting(ctx, client, r.address(oldEtcdPorts+1), began) }()
	select {
	case <-began:
	case <-time.After(waitTimeout):
		r.t.Fatal("etcd takes no writes")
	}

	r.running["node forgotten"] = &job{kill: stop}
	r.runBlocks(blocks)
	stop()

	// a page may end with the way back
	r.must("flotilla keyspace resume prod; flotilla cluster confirm")
	moved := strings.Fields(r.must("etcdctl get forgotten/ --prefix --keys-only"))
	acknowledged := <-written
	lost := slices.DeleteFunc(slices.Clone(acknowledged), func(key string) bool { return slices.Contains(moved, key) })
	if len(lost) > 0 {
		r.t.Errorf("%d of %d acknowledged writes were left behind, the first being %s",
			len(lost), len(acknowledged), lost[0])
	}
	r.t.Logf("etcd acknowledged %d writes", len(acknowledged))
}

// failOver follows the page on standbys. Site A is a cluster of one node with a CA of its own, at
// the ports of the old etcd. Its client must find at the end what it has written there, and what it
// has written at site B in between.
func (r *pageRunner) failOver(blocks []block) {
	r.must(`flotilla cert init --out site-a-ca
		mkdir machine-site-a
		flotilla cert node --ca site-a-ca --node-id 1 --host 127.0.0.1 --out machine-site-a/tls
		flotilla cert client --ca site-a-ca --role all --out site-a-admin
		flotilla cert client --ca site-a-ca --keyspace prod --out tenant
		cat ca/ca.crt >>tenant/ca.crt`)
	r.write("machine-site-a/flotilla.yaml", r.localize(fmt.Sprintf(
		"node-id: 1\ninitial-cluster: 1=site-a:7400\ndata: machine-site-a/data\nlisten: site-a:7400\netcd-listen: site-a:2379\netcd-tls: true\nhttp: %s\n",
		r.address(oldEtcdPorts+2))))
	r.controlNodes("start-node site-a")
	r.must("flotilla keyspace create prod staging --endpoints site-a:7400 --tls-dir site-a-admin")
	const etcdctl = "etcdctl --endpoints https://%s --cacert tenant/ca.crt --cert tenant/client.crt --key tenant/client.key %s"
	r.must(etcdctl, "site-a:2379", "put first at-site-a")
	returns := slices.IndexFunc(blocks, func(b block) bool { return b.text == "start-node site-a" })
	r.runBlocks(blocks[:returns])
	r.must(etcdctl, "10.0.0.1:2379", "put second at-site-b")
	r.runBlocks(blocks[returns:])
	r.must(etcdctl, "site-a:2379", "put third at-site-a")
	out := strings.Fields(r.must(etcdctl, "site-a:2379", "get '' --prefix --keys-only"))
	if !slices.Equal(out, []string{"first", "second", "third"}) {
		r.t.Errorf("site A has the keys %q", out)
	}
}

// startOldEtcd starts three members with mTLS, and leaves a client's certificate in the
// directory etcd.
func (r *pageRunner) startOldEtcd() {
	r.must(`etcd --version
		flotilla cert init --out etcd-ca
		flotilla cert node --ca etcd-ca --node-id 1 --host 127.0.0.1 --out etcd-server
		flotilla cert client --ca etcd-ca --role all --out etcd`)
	peer := func(i int) string { return "http://" + r.address(oldEtcdPorts+3+i) }
	for i := range 3 {
		r.start(fmt.Sprintf(`etcd --name m%d --listen-client-urls %s --advertise-client-urls %[2]s \
			--listen-peer-urls %s --initial-advertise-peer-urls %[3]s --initial-cluster m0=%s,m1=%s,m2=%s \
			--client-cert-auth --trusted-ca-file etcd/ca.crt --cert-file etcd-server/node.crt --key-file etcd-server/node.key`,
			i, "https://"+r.address(oldEtcdPorts+i), peer(i), peer(0), peer(1), peer(2)))
	}
	r.runBlocks([]block{{
		language: "sh", how: "eventually",
		text: "etcdctl --endpoints https://old-etcd:2379 --cacert etcd/ca.crt --cert etcd/client.crt --key etcd/client.key endpoint health",
	}})
}

func (r *pageRunner) oldEtcdClient() *http.Client {
	certificate, err := tls.LoadX509KeyPair(r.path("etcd/client.crt"), r.path("etcd/client.key"))
	must(r.t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(r.must("cat etcd/ca.crt")))
	return &http.Client{
		Transport: &http.Transport{
			TLSClientConfig: &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{certificate}},
		},
	}
}

// keepPutting puts new keys until ctx ends, and returns those that were acknowledged. It closes
// began after the first 50.
func keepPutting(
	ctx context.Context,
	client *http.Client,
	address string,
	began chan<- struct{},
) (acknowledged []string) {
	for i := 0; ctx.Err() == nil; i++ {
		time.Sleep(10 * time.Millisecond)
		key := fmt.Sprint("forgotten/", i)
		body := fmt.Sprintf(`{"key":%q}`, base64.StdEncoding.EncodeToString([]byte(key)))
		response, err := client.Post("https://"+address+"/v3/kv/put", "application/json", strings.NewReader(body))
		if err != nil {
			continue
		}
		_, _ = io.Copy(io.Discard, response.Body)
		_ = response.Body.Close()
		if response.StatusCode == http.StatusOK {
			acknowledged = append(acknowledged, key)
			if len(acknowledged) == 50 {
				close(began)
			}
		}
	}
	return acknowledged
}
