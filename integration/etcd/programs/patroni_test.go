//go:build programs && linux

package programs

import (
	"syscall"
	"testing"
)

// TestPatroni lets Patroni authenticate with each method. The node that it watches loses its peers,
// the primary dies, and the replica must take over. No time is checked, so a busy machine does not
// fail it.
func TestPatroni(t *testing.T) {
	t.Parallel()
	for _, authMethod := range authMethods {
		t.Run(authMethod.name, func(t *testing.T) {
			t.Parallel()
			isolated(t, func(w *sandbox) {
				s := w.store(*subject, authMethod)
				primary, replica := s.pair(debian, settings{"ttl": 20, "loop_wait": 2, "retry_timeout": 9})
				watched := replica.watched(s)
				watched.cutFrom(s.others(watched)...)
				primary.signal(syscall.SIGKILL)
				replica.awaitPromotion()
				w.must(contains(
					w.run(s.etcdctl(s.others(watched)[0].ip, "get", prefix+"demo/leader")...),
					replica.name,
				))
			})
		})
	}
}

// faults are what may happen to the node that Patroni watches. That node leads, unless follower
// is set.
var faults = []struct {
	name     string
	follower bool
	hit      func(node *host, peers, clients []*host)
}{
	{"follower-cut-from-peers", true, func(n *host, peers, _ []*host) { n.cutFrom(peers...) }},
	{"cut-from-peers", false, func(n *host, peers, _ []*host) { n.cutFrom(peers...) }},
	{"cut-from-all", false, func(n *host, peers, clients []*host) { n.cutFrom(append(peers, clients...)...) }},
	{"frozen", false, func(n *host, _, _ []*host) { n.signal(syscall.SIGSTOP) }},
	{"killed", false, func(n *host, _, _ []*host) { n.signal(syscall.SIGKILL) }},
}
