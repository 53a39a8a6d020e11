package etcdclient

import (
	"strings"
	"testing"
)

func TestAdvertisedPortsAreMergedWithTheGuesses(t *testing.T) {
	for name, c := range map[string]struct {
		hosts, advertised string
		isOnNode          bool
		want, unused      string
	}{
		"the cluster does not tell": {hosts: "a b", want: "a:2379 b:2379"},
		"another port": {
			hosts: "b", advertised: "https://a:2479 https://b:2480",
			want: "b:2480 b:2379 a:2479",
		},
		"a container's network": {
			hosts: "127.0.0.1", advertised: "https://node1:2379 https://node2:2379",
			want: "127.0.0.1:2379 node1:2379 node2:2379",
		},
		"a node under another name": {
			hosts: "a", advertised: "https://[fd00::1]:2479",
			want: "a:2379 a:2479 [fd00::1]:2479",
		},
		"a wildcard":      {hosts: "a", advertised: "https://0.0.0.0:2479", want: "a:2379 a:2479"},
		"a load balancer": {hosts: "a", advertised: "https://lb https://lb", want: "a:2379 a:443 lb:443"},
		"many nodes": {
			hosts:      "z",
			advertised: "https://a:1 https://b:1 https://c:1 https://d:1 https://e:1 https://f:1 https://z:1",
			want:       "z:1 z:2379 a:1 b:1 c:1 d:1 e:1",
		},
		"this machine's loopback": {
			hosts: "a", advertised: "http://127.0.0.1:2479", isOnNode: true,
			want: "http://127.0.0.1:2479 a:2379",
		},
		"another machine's loopback": {
			hosts: "a", advertised: "http://127.0.0.1:2479",
			want: "a:2379", unused: "http://127.0.0.1:2479",
		},
		"plain text on the network": {
			hosts: "a", advertised: "http://a:2479", isOnNode: true,
			want: "a:2379", unused: "http://a:2479",
		},
		"plain text beside TLS": {
			hosts: "a", advertised: "http://127.0.0.1:2479 https://b:2379", isOnNode: true,
			want: "a:2379 b:2379", unused: "http://127.0.0.1:2479",
		},
	} {
		var n Nodes
		for host := range strings.FieldsSeq(c.hosts) {
			n.ports = append(n.ports, port{addr: host + ":2379", isGuess: true})
		}
		n.addAdvertised(strings.Fields(c.advertised), true, func() bool { return c.isOnNode })
		var addrs []string
		for _, p := range n.ports {
			if p.plain {
				p.addr = "http://" + p.addr
			}
			addrs = append(addrs, p.addr)
		}
		if got, unused := strings.Join(addrs, " "), strings.Join(n.unused, " "); got != c.want || unused != c.unused {
			t.Errorf("%s: got %q without %q, want %q without %q", name, got, unused, c.want, c.unused)
		}
	}
}
