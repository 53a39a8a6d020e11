//go:build programs && linux

package programs

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
)

const (
	// leavesWithin is the manual's "about 5 s", from the fault to the first answer of another node.
	leavesWithin = 5500 * time.Millisecond
	// longElection is longer than HAProxy needs to give a node up.
	longElection = 7 * time.Second
	// downtime is how long a node that restarts is away. It lets several checks fail.
	downtime = 3 * time.Second
)

// tryHAProxy tests what the manual says of its configuration of HAProxy. The trials mostly wait, so
// the two stores with TLS share them.
func (s *store) tryHAProxy() {
	p := s.startProxy()
	p.tryChoiceOfKeyspace()
	if s.certificate {
		p.tryHungNode("frozen",
			func(n *host) { n.signal(syscall.SIGSTOP) },
			func(n *host) { n.signal(syscall.SIGCONT) })
		p.tryHungNode("unplugged", (*host).unplug, (*host).heal)
		p.tryNodeWithoutPeers()
	} else {
		p.tryElection()
		p.tryRollingRestart()
		p.tryReload()
	}
}

// tryChoiceOfKeyspace shows that a certificate or a login, and a host name, still reach the node.
func (p *proxy) tryChoiceOfKeyspace() {
	w, key := p.w, prefix+"proxied"
	byName := p.connect(proxyAddr)
	defer byName.Close()
	_, err := byName.put(key)
	w.must(err)
	w.until("a put by credential", func() error {
		_, err := w.try(p.etcdctl(ownIP, "put", key, "by-credential")...)
		return err
	})

	w.must(contains(w.run(p.etcdctl(p.nodes[0].ip, "get", key)...), "by-credential"))
	direct := p.connect(p.nodes[0].ip + ":2379")
	defer direct.Close()
	answer, err := direct.Get(w.Context(), key)
	w.must(err)
	if len(answer.Kvs) != 1 || len(answer.Kvs[0].Value) != 0 {
		w.Fatalf("the keyspace %s has %v, want only the put by its host name", proxiedKeyspace, answer.Kvs)
	}
}

// tryHungNode strikes the keyspace's leader, so that the others also hold an election.
func (p *proxy) tryHungNode(state string, strike, repair func(*host)) {
	w, residents := p.w, p.settle()
	status, err := residents[p.nodes[0]].status()
	w.must(err)
	victim := cmp.Or(p.members[status.Leader], p.nodes[0])

	strike(victim)
	began := time.Now()
	// A serializable read needs no leader, so a slow election does not count against HAProxy.
	w.must(rig.Eventually(w.Context(), func(ctx context.Context) error {
		_, err := residents[victim].Get(ctx, idleKey, clientv3.WithSerializable())
		return err
	}))
	took := time.Since(began)
	w.logf("the client has left the %s %s after %v", state, victim.name, took)
	if *timing && took > leavesWithin {
		w.Fatalf("that is more than %v:\n%s", leavesWithin, w.log("haproxy"))
	}
	p.dismiss(residents, p.others(victim))
	repair(victim)
}

// tryElection leaves all groups without a leader for a long time.
func (p *proxy) tryElection() {
	residents, checkWatch := p.settle(), p.watchOverHTTP1()
	p.nodes[0].cutFrom(p.nodes[1:]...)
	p.nodes[1].cutFrom(p.nodes[2])
	p.awaitNoLeader(residents[p.nodes[0]])
	// A check that waited for a leader would time out, which a busy machine excuses. So ask too.
	for _, n := range p.nodes {
		p.w.must(p.askHTTP(n, "/livez"))
	}
	testbed.Sleep(p.w.Context(), longElection)
	for _, n := range p.nodes {
		n.heal()
	}
	p.dismiss(residents, p.nodes)
	checkWatch()
}

func (p *proxy) awaitNoLeader(r *resident) {
	p.w.until("a client's node has no leader", func() error {
		status, err := r.status()
		if err == nil && status.Leader != 0 {
			return errors.New("it has one")
		}
		return err
	})
}

// askHTTP returns an error unless the node's HTTP port answers a request for path with 200.
func (p *proxy) askHTTP(n *host, path string) error {
	secure, err := rig.ClientTLS(home+"/admin", "")
	p.w.must(err)
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: secure}, Timeout: rig.Timeout}
	defer web.CloseIdleConnections()
	answer, err := web.Get("https://" + n.ip + ":7480" + path)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	return contains(answer.Status, "200")
}

// tryRollingRestart restarts each node as the manual says: the next one stops when the cluster is
// whole again.
func (p *proxy) tryRollingRestart() {
	w := p.w
	for _, n := range p.nodes {
		residents := p.settle()
		n.stop()
		testbed.Sleep(w.Context(), downtime)
		p.startNode(n)
		w.until("the cluster is whole with "+n.name, func() error { return p.askHTTP(n, "/readyz?whole") })
		p.dismiss(residents, p.others(n))
	}
}

// tryReload shows that no client stays with HAProxy's old process, which would never notice that
// the client's node hangs.
func (p *proxy) tryReload() {
	residents := p.settle()
	p.w.must(p.master.Signal(syscall.SIGUSR2))
	for n, r := range residents {
		p.w.until("the client of "+n.name+" has moved to the new process", func() error {
			if r.dials.Load() == 1 {
				return errors.New("it has its first connection")
			}
			return nil
		})
	}
	p.dismiss(residents, nil)
}

// tryNodeWithoutPeers shows the limit that the manual names, and follows its advice.
func (p *proxy) tryNodeWithoutPeers() {
	w, residents, alone := p.w, p.settle(), p.nodes[0]
	alone.cutFrom(p.others(alone)...)
	p.awaitNoLeader(residents[alone])
	ctx, cancel := context.WithTimeout(w.Context(), leavesWithin)
	defer cancel()
	_, err := residents[alone].Put(ctx, "alone", "")
	<-ctx.Done()
	if dials := residents[alone].dials.Load(); err == nil || dials != 1 {
		p.failUnlessSlow(alone, "the client of %s has connected %d times, and its put ended with %v", alone.name, dials, err)
	}
	alone.stop()
	p.dismiss(residents, p.others(alone))
}
