//go:build programs && linux

package programs

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"regexp"
	"strings"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/etcd/rig/haproxy"
	"flotilla/integration/internal/testbed"
)

// proxyHosts are what clients may dial to reach HAProxy. The nodes' certificates must have them.
var proxyHosts = []string{ownIP, "*" + testbed.Domain}

const (
	proxyAddr = ownIP + ":2379"
	// proxiedKeyspace is the keyspace of HAProxy's clients. They have the administrator's
	// certificate, so only the host name that they dial chooses it.
	proxiedKeyspace = "proxied"
	// idleKey is watched by every client, and written only to see that the watches have lasted.
	idleKey = "idle"
)

// A proxy is HAProxy with the manual's configuration, in front of a store.
type proxy struct {
	*store
	// members maps etcd's member ids to the nodes.
	members map[uint64]*host
	// master is HAProxy's first process, which starts a new worker at each reload.
	master *os.Process
	// settledAt is the length of HAProxy's log when the present trial began.
	settledAt int
}

func (s *store) startProxy() *proxy {
	w := s.w
	s.admin("keyspace", "create", proxiedKeyspace)
	p := &proxy{store: s, members: map[uint64]*host{}}
	var nodes []haproxy.Node
	for _, n := range s.nodes {
		nodes = append(nodes, haproxy.Node{Etcd: n.ip + ":2379", HTTPPort: "7480"})
		direct := p.connect(n.ip + ":2379")
		p.members[direct.member()] = n
		_ = direct.Close()
	}

	config, err := haproxy.Config(proxyAddr, nodes)
	w.must(err)
	p.master = w.start("haproxy", "haproxy", "-W", "-db", "-f", w.write("haproxy.cfg", config))
	p.awaitAllUp()
	return p
}

// awaitAllUp waits until HAProxy's last word on each node is that it passes all checks.
func (p *proxy) awaitAllUp() {
	p.w.until("HAProxy uses all nodes", func() error {
		log := p.w.log("haproxy")
		for _, n := range p.nodes {
			last := strings.LastIndex(log, "Health check for server flotilla/"+n.name)
			line, _, _ := strings.Cut(log[max(0, last):], "\n")
			if last < 0 || !strings.Contains(line, "3/3 UP") {
				return errors.New("not " + n.name + ": " + log)
			}
		}
		return nil
	})
}

// failUnlessSlow fails the test because HAProxy has cut a connection to the healthy node n, or to
// any node if n is nil. On a busy machine a check can time out, and HAProxy then rightly gives the
// node up. So that reason counts only with the flag -timing. A refusal or an error always counts.
func (p *proxy) failUnlessSlow(n *host, format string, args ...any) {
	p.w.Helper()
	name := `\w+`
	if n != nil {
		name = n.name
	}
	log := p.w.log("haproxy")
	timedOut := regexp.MustCompile(`server flotilla/` + name + ` failed, reason: Layer\d timeout.* DOWN`)
	if *timing || !timedOut.MatchString(log[p.settledAt:]) {
		p.w.Fatalf("%s:\n%s", fmt.Sprintf(format, args...), log)
	}
	p.w.logf("a check has timed out, and so "+format, args...)
}

// secure returns the TLS configuration of a client that dials the host name of proxiedKeyspace.
func (p *proxy) secure() *tls.Config {
	secure, err := rig.ClientTLS(home+"/admin", rig.ServerName(proxiedKeyspace))
	p.w.must(err)
	return secure
}

// A plainClient is etcd's Go client without a keep-alive.
type plainClient struct {
	*clientv3.Client
	w     *sandbox
	dials atomic.Int32
}

// connect returns a client that dials the host name of proxiedKeyspace, which leads to addr.
func (p *proxy) connect(addr string) *plainClient {
	c := &plainClient{w: p.w}
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		c.dials.Add(1)
		return new(net.Dialer).DialContext(ctx, "tcp", addr)
	}
	var err error
	c.Client, err = clientv3.New(clientv3.Config{
		Endpoints:   []string{"https://" + rig.ServerName(proxiedKeyspace) + ":2379"},
		TLS:         p.secure(),
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)},
		Logger:      zap.NewNop(),
	})
	p.w.must(err)
	p.w.Cleanup(func() { _ = c.Close() })
	return c
}

// put tries until a put is acknowledged, and returns the id of the member that has answered. It
// waits for each answer, so a connection to a hung node keeps it until something closes that.
func (c *plainClient) put(key string) (member uint64, err error) {
	err = rig.Eventually(c.w.Context(), func(context.Context) error {
		ctx, cancel := context.WithTimeout(c.w.Context(), rig.Timeout)
		defer cancel()
		answer, err := c.Put(ctx, key, "")
		if err == nil {
			member = answer.Header.MemberId
		}
		return err
	})
	return member, err
}

// status asks over the client's connection. Its method Status would make a new one.
func (c *plainClient) status() (*pb.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(c.w.Context(), rig.Timeout)
	defer cancel()
	return pb.NewMaintenanceClient(c.ActiveConnection()).Status(ctx, &pb.StatusRequest{})
}

// member returns the id of the member to which the client is connected.
func (c *plainClient) member() uint64 {
	member, err := c.put("member")
	c.w.must(err)
	return member
}

// A resident is a client of HAProxy that watches idleKey.
type resident struct {
	*plainClient
	idle clientv3.WatchChan
}

// settle returns a new client of HAProxy at each node.
func (p *proxy) settle() map[*host]*resident {
	p.settledAt = len(p.w.log("haproxy"))
	p.awaitAllUp()
	residents := map[*host]*resident{}
	p.w.until("each node has a client of HAProxy", func() error {
		c := p.connect(proxyAddr)
		n := p.members[c.member()]
		if residents[n] != nil {
			_ = c.Close()
			return errors.New("two went to " + n.name)
		}
		idle := c.Watch(p.w.Context(), idleKey, clientv3.WithCreatedNotify())
		<-idle
		residents[n] = &resident{plainClient: c, idle: idle}
		if len(residents) < len(p.nodes) {
			return errors.New("some have none")
		}
		return nil
	})
	return residents
}

// dismiss checks that each resident can write and that its watch has lasted, and closes it. Those
// at the healthy nodes must still have their first connection.
func (p *proxy) dismiss(residents map[*host]*resident, healthy []*host) {
	p.w.Helper()
	for _, r := range residents {
		_, err := r.put(idleKey)
		p.w.must(err)
	}
	for _, n := range healthy {
		if dials := residents[n].dials.Load(); dials != 1 {
			p.failUnlessSlow(n, "the client of the healthy %s has connected %d times", n.name, dials)
		}
	}

	ctx, cancel := context.WithTimeout(p.w.Context(), rig.Timeout)
	defer cancel()
	for n, r := range residents {
		select {
		case answer := <-r.idle:
			if len(answer.Events) == 0 {
				p.w.Fatalf("the watch of %s's client has ended: %v", n.name, answer.Err())
			}
		case <-ctx.Done():
			p.w.Fatalf("the watch of %s's client has missed an event", n.name)
		}
		_ = r.Close()
	}
}

// watchOverHTTP1 watches idleKey through HAProxy and the JSON gateway. Nobody pings on such a
// connection, and nobody resumes the watch. check fails unless the watch has had an event.
func (p *proxy) watchOverHTTP1() (check func()) {
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: p.secure()}, Timeout: 5 * rig.Timeout}
	body := fmt.Sprintf(`{"create_request":{"key":%q}}`, base64.StdEncoding.EncodeToString([]byte(idleKey)))
	answer, err := client.Post("https://"+proxyAddr+"/v3/watch", "application/json", strings.NewReader(body))
	p.w.must(err)
	messages := json.NewDecoder(answer.Body)
	var message struct {
		Result struct {
			Created bool
			Events  []any
		}
	}
	if err := messages.Decode(&message); err != nil || !message.Result.Created {
		p.w.Fatalf("no watch over HTTP/1.1: %s, %v", answer.Status, err)
	}

	return func() {
		defer answer.Body.Close()
		for len(message.Result.Events) == 0 {
			if err := messages.Decode(&message); err != nil {
				p.failUnlessSlow(nil, "the idle watch over HTTP/1.1 has ended: %v", err)
				return
			}
		}
	}
}
