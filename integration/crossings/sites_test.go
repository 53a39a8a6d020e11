//go:build integration

package crossings

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/host/probe"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/link/source"
)

// addSite starts a second cluster, which has a backup of its own and no keyspace. It shares the
// network of the first, and in odd seeds its CA.
func (w *crossing) addSite() {
	east := w.newSite("east")
	w.name, w.other, east.other = "west", east, w
	start := w.cluster.Beside
	if w.seed%2 == 0 {
		start = w.cluster.OtherSite
	}
	east.adopt(start(east.options(3, nil)))
	for _, name := range tenantNames {
		east.tenants = append(east.tenants, &tenant{name: name, content: &content{}, forgotten: true})
	}
	east.addClient(&modelClient{credential: ofAdministrator, keyspace: "prod", host: "prod.etcd.test"})
}

// beginStandby has the site follow two keyspaces by hand, or declares it a standby. The other site
// may hold its declaration for the way back from the start. The result says which.
func (w *crossing) beginStandby() (history string) {
	if w.canDeclare() && oneOf(w, false, true) {
		for _, site := range []*crossing{w, w.other}[:oneOf(w, 1, 2)] {
			site.declare(nil)
			history += fmt.Sprintf("[%s is the standby of all except %v]", site.name, site.declared.Except)
		}
		return history
	}
	for _, k := range someOf(w, 2, w.tenants) {
		w.follow(k)
		history += fmt.Sprintf("[%s follows %s --forward=%t]", w.name, k.name, k.forwards)
	}
	return history
}

// reachLevel waits until the cluster that has started last is at the upgrade level of its program.
// By itself a new cluster goes only to the highest level of this version, so any other is proposed,
// as an older version would have.
func (w *crossing) reachLevel() {
	started := filtered(w.probes, func(p *probe.Node) bool { return p.ProposeMeta != nil })
	w.eventually(time.Second, func() error {
		if w.view().Level() >= w.program {
			return nil
		} else if w.program == level.Top {
			return errors.New("a new cluster does not reach the highest upgrade level")
		}
		return errOf(started[len(started)-1].ProposeMeta(w.ctx(), catalog.RaiseLevel{To: w.program}.Append(nil)))
	})
	w.awaitCatalog()
}

// twin returns the other site's model of the same name. With one site, that is a free name.
func (w *crossing) twin(k *tenant) *tenant {
	if w.other == nil {
		return &tenant{name: k.name, content: &content{}}
	}
	return w.other.tenant(k.name)
}

// runs reports whether any node of the site does.
func (w *crossing) runs() bool { return len(w.in(up)) > 0 }

// whole reports whether all members of the site run, and reach each other.
func (w *crossing) whole() bool { return w.runs() && len(w.in(down, cutOff, listed)) == 0 }

// urls are those at which the members of the site serve etcd's API.
func (w *crossing) urls() (all []string) {
	for _, id := range w.in(up, cutOff, down) {
		all = append(all, w.cluster.URL(id))
	}
	return all
}

// credentialsFor returns a directory with an administrator's certificate, whose host name selects a
// keyspace of the other site.
func (w *crossing) credentialsFor(keyspace string) string {
	dir := filepath.Join(w.credentials, w.other.name, keyspace)
	if _, err := os.Stat(dir); err != nil {
		w.must(mustValue(w.other.cluster.CA.IssueClientWithRights("test", pki.AllRights(), 24*time.Hour)).WriteDir(dir))
		w.must(os.WriteFile(filepath.Join(dir, "server-name"), []byte(keyspace+"."+etcdtest.Domain), 0o600))
	}
	return dir
}

// reachesSource reports whether a keyspace with a quorum can reach its source.
func (w *crossing) reachesSource(k *tenant) bool { return w.reaches(w.stored(k.group).link.Endpoints) }

// reaches reports whether some URLs lead to a node of the other site that is up.
func (w *crossing) reaches(urls []string) bool {
	ports, _ := source.CutKeyspace(urls)
	return !w.wan.isCut() && slices.ContainsFunc(w.other.in(up), func(id flotilla.NodeID) bool {
		return slices.Contains(ports, w.other.cluster.URL(id))
	})
}

// wan is the network between the sites. Only links use it.
type wan struct {
	// connect dials on the simulated network.
	connect func(context.Context, string) (net.Conn, error)

	mu    sync.Mutex
	cut   bool
	conns []net.Conn
}

// dial is etcdtest.Options.DialSource. While the network is cut it hangs, as it would behind a
// firewall that drops packets.
func (n *wan) dial(ctx context.Context, _ flotilla.NodeID, addr string) (net.Conn, error) {
	conn, err := n.connect(ctx, addr)
	n.mu.Lock()
	cut := n.cut
	if err == nil {
		n.conns = append(n.conns, conn)
	}
	n.mu.Unlock()
	if !cut {
		return conn, err
	}
	if err == nil {
		_ = conn.Close()
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

func (n *wan) isCut() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.cut
}

func (n *wan) setCut(cut bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut = cut
	if cut {
		for _, conn := range n.conns {
			_ = conn.Close()
		}
		n.conns = nil
	}
}

// isSource reports whether a keyspace of the other site follows this one.
func (w *crossing) isSource() bool {
	return slices.ContainsFunc(w.tenants, func(k *tenant) bool { return w.twin(k).follows })
}

// whileLost names the steps that can be drawn for a site while all its nodes are down. Every other
// step needs a running node.
var whileLost = []string{"the site returns", "cluster restore --from the backup"}

var siteSteps = []crossingStep{
	{"lose the site", nil, func(w *crossing, _ *tenant) int {
		return weightIf(w.other != nil && w.other.runs() && !w.partitioned(), 5+weightIf(w.isSource(), 45))
	}, func(w *crossing, _ *tenant) {
		w.lastView = w.view()
		w.lose(w.in(up))
		w.dropNativeClient()
	}},
	{"the site returns", nil, when(50, func(w *crossing) bool { return !w.runs() }), func(w *crossing, _ *tenant) {
		for _, id := range w.in(down) {
			w.restart(id)
		}
		w.awaitElections()
	}},
	{
		"cut the sites apart",
		nil,
		when(25, func(w *crossing) bool { return w.isSource() && !w.wan.isCut() }),
		func(w *crossing, _ *tenant) {
			w.wan.setCut(true)
		},
	},
	{"reconnect the sites", nil, when(25, func(w *crossing) bool { return w.wan.isCut() }), func(w *crossing, _ *tenant) { w.wan.setCut(false) }},
}
