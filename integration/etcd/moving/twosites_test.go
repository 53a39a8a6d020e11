//go:build long

package moving

import (
	"context"
	"crypto/x509"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
)

var tenants = flag.Int("tenants", 5, "the number of tenants with which TestTwoSites begins")

const (
	maxCommands = 6
	// maxFailover is the time from the loss of a site in which every tenant must take a write at
	// the other.
	maxFailover = 30 * time.Second
	// samples is the number of tenants whose moments are restored. They are the first ones, and
	// the newest.
	samples = 3
)

// TestTwoSites takes the tenants of site A to site B after the loss of A, and back by a planned
// failover, while their clients write.
func TestTwoSites(t *testing.T) {
	p := newPair(t)
	a, b := p.a, p.b
	p.addTenants(a, *tenants)

	p.declare(b, a)
	p.addTenants(a, 1)
	p.awaitProtected(b)
	p.noteMoments("before the loss", a, b)

	testbed.Kill(a.Members...)
	lost := time.Now()
	p.endpoints.Store(&[]*site{b})
	kept := p.failOver(b, "--source-lost")
	outage := p.awaitWrites(b, lost).Sub(lost)
	t.Logf("all tenants took writes %v after the loss", outage.Round(time.Millisecond))
	if outage > maxFailover {
		t.Errorf("that is more than %v", maxFailover)
	}

	p.addTenants(b, 1)
	p.noteMoments("after the loss", b)

	a.start(a.Members...)
	p.declare(a, b)
	p.awaitProtected(a)
	p.noteMoments("after the return", b, a)

	planned := time.Now()
	p.endpoints.Store(&[]*site{b, a})
	p.failOver(a)
	t.Logf("all tenants took writes at A %v after the planned failover began",
		p.awaitWrites(a, planned).Sub(planned).Round(time.Millisecond))
	p.endpoints.Store(&[]*site{a})
	p.awaitProtected(b)
	p.noteMoments("after the way back", a, b)

	p.stopClients()
	p.audit(a, func(k *tenant, w write) bool {
		return w.acked.Before(planned) && w.at == a && w.revision > kept[k.name]
	})
	p.requireHealthy()
	p.restoreMoments()
	t.Logf("the commands:\n%s", strings.Join(p.commands, "\n"))
	if len(p.commands) > maxCommands {
		t.Errorf("those are more than %d", maxCommands)
	}
}

// A pair is two sites of three nodes. Each has a CA and a backup of its own.
type pair struct {
	*migration
	a, b  *site
	dir   string
	roots *x509.CertPool

	tenants []*tenant
	// endpoints are the sites that the clients try, in this order.
	endpoints   atomic.Pointer[[]*site]
	clients     sync.WaitGroup
	clientsRun  context.Context
	stopClients func()

	// commands are those that change anything about the protection of the tenants. The others only
	// look, or are the tenants' business.
	commands []string
	moments  []moment
}

func newPair(t *testing.T) *pair {
	p := &pair{
		migration: newMigration(t, setup{
			source:         otherFlotilla,
			sourceNodes:    3,
			nodes:          3,
			secure:         true,
			defaultTimings: true,
		}),
	}
	p.a, p.b, p.dir, p.roots = p.source, p.target, t.TempDir(), x509.NewCertPool()
	for _, s := range []*site{p.a, p.b} {
		root, err := os.ReadFile(s.Path("ca/ca.crt"))
		must(t, err)
		p.roots.AppendCertsFromPEM(root)
		s.admin("backup", "configure", "--to", s.Path("backup"))
	}

	p.endpoints.Store(&[]*site{p.a})
	ctx, cancel := context.WithCancel(t.Context())
	p.clientsRun, p.stopClients = ctx, func() {
		cancel()
		p.clients.Wait()
	}
	t.Cleanup(p.stopClients)
	return p
}

func (p *pair) nameOf(s *site) string {
	if s == p.a {
		return "A"
	}
	return "B"
}

func (p *pair) writeFile(name, content string) string {
	must(p.t, os.WriteFile(filepath.Join(p.dir, name), []byte(content), 0o600))
	return filepath.Join(p.dir, name)
}

func (p *pair) count(at *site, args []string) {
	p.commands = append(p.commands, p.nameOf(at)+": flotilla "+strings.Join(args, " "))
}

// operate runs a command that counts.
func (p *pair) operate(at *site, args ...string) outcome {
	p.t.Helper()
	p.count(at, args)
	began := time.Now()
	o := at.admin(args...)
	p.t.Logf("%s took %v\n%s", p.commands[len(p.commands)-1], time.Since(began).Round(time.Millisecond), o.stderr)
	return o
}

// declare makes a site the standby of the other.
func (p *pair) declare(standby, of *site) {
	p.t.Helper()
	credentials := filepath.Join(p.dir, "site-"+p.nameOf(of))
	args := []string{"cert", "client", "--ca", of.Path("ca"), "--role", "standby", "--out", credentials}
	p.count(of, args)
	_, err := of.Run(p.boundedContext(), args...)
	must(p.t, err)
	file := fmt.Sprintf("standby:\n  of: [%s]\n  credentials: %s\n  except: [moment-*]\n", of.urls(), credentials)
	p.operate(standby, "apply", "-f", p.writeFile("standby-of-"+p.nameOf(of)+".yaml", file))
}

// failOver switches all keyspaces, and returns the last revision that each has from its source.
func (p *pair) failOver(to *site, flags ...string) (final map[string]int64) {
	p.t.Helper()
	var shown struct {
		Keyspaces []struct {
			Name string
			switchResult
		}
	}
	p.operate(to, append([]string{"keyspace", "switch", "--all", "--yes"}, flags...)...).decode(p.t, &shown)
	final, longest := map[string]int64{}, int64(0)
	for _, k := range shown.Keyspaces {
		longest = max(longest, k.PauseMicros)
		if k.Switched {
			final[k.Name] = k.Final
		}
	}

	for _, k := range p.tenants {
		if final[k.name] == 0 {
			p.t.Fatalf("%s has not switched: %+v", k.name, shown)
		}
	}
	p.t.Logf("the longest pause was %v", time.Duration(longest)*time.Microsecond)
	return final
}

// A keyspaceStatus is what keyspace list prints.
type keyspaceStatus struct {
	Name     string
	Revision int64
	Backup   struct{ Revision int64 }
	Link     struct {
		State     string
		Confirmed bool `json:"lag_confirmed"`
	}
}

// awaitKeyspaces waits until the given tenants meet a condition at a site.
func (p *pair) awaitKeyspaces(at *site, tenants []*tenant, what string, met func(keyspaceStatus) bool) time.Duration {
	p.t.Helper()
	limit := rig.Timeout + time.Duration(len(tenants))*time.Second
	return p.within(limit, what+" at "+p.nameOf(at), func(ctx context.Context) error {
		listed := map[string]keyspaceStatus{}
		for line := range strings.Lines(at.run("keyspace", "list").stdout) {
			var k keyspaceStatus
			outcome{stdout: line}.decode(p.t, &k)
			listed[k.Name] = k
		}
		for _, k := range tenants {
			if !met(listed[k.name]) {
				// a list of many keyspaces takes CPU time from the nodes
				testbed.Sleep(ctx, time.Second)
				return fmt.Errorf("%s is %+v, and the findings are %+v", k.name, listed[k.name], findingsAt(at))
			}
		}
		return nil
	})
}

func (p *pair) awaitProtected(standby *site) {
	p.t.Helper()
	took := p.awaitKeyspaces(standby, p.tenants, "the copies", func(k keyspaceStatus) bool {
		return k.Link.State == "following" && k.Link.Confirmed
	})
	p.t.Logf("%s had all copies after %v", p.nameOf(standby), took.Round(time.Millisecond))
}

// awaitWrites waits until a site has taken a write of each tenant that was sent after a time, and
// returns when that was so.
func (p *pair) awaitWrites(at *site, after time.Time) (all time.Time) {
	p.t.Helper()
	for _, k := range p.tenants {
		p.within(rig.Timeout, "a write at "+p.nameOf(at), func(context.Context) error {
			w, err := k.firstWrite(at, after)
			if w.acked.After(all) {
				all = w.acked
			}
			return err
		})
	}
	return all
}

// audit requires that a site has every acknowledged put at its revision, except for the lost ones,
// and each tenant's lock.
func (p *pair) audit(at *site, lost func(*tenant, write) bool) {
	writes, missing := 0, 0
	for _, k := range p.tenants {
		revisions, locked, err := k.stored(p.boundedContext(), at)
		must(p.t, err)
		if !locked {
			p.t.Errorf("%s has lost its lock", k.name)
		}
		for _, w := range k.written {
			want := w.revision
			writes++
			if lost(k, w) {
				want, missing = 0, missing+1
			}
			if revisions[w.key] != want {
				p.t.Fatalf("site %s acknowledged %s of %s at revision %d, and it is at %d in place of %d",
					p.nameOf(w.at), w.key, k.name, w.revision, revisions[w.key], want)
			}
		}
	}
	p.t.Logf("%d writes were acknowledged, and the loss of site A took %d of them", writes, missing)
}

type finding struct{ Code, Text string }

func findingsAt(s *site) []finding {
	var status struct{ Findings []finding }
	o := s.run("status")
	if o.stdout == "" {
		return []finding{{Text: o.String()}}
	}
	o.decode(s.t, &status)
	return status.Findings
}

// requireHealthy allows one finding: site A keeps the old keyspaces that have writes which the loss
// has taken from their tenants.
func (p *pair) requireHealthy() {
	for _, s := range []*site{p.a, p.b} {
		p.within(rig.Timeout, "a healthy site "+p.nameOf(s), func(context.Context) error {
			findings := slices.DeleteFunc(findingsAt(s), func(f finding) bool {
				return s == p.a && f.Code == "replaced_kept"
			})
			if len(findings) > 0 {
				return fmt.Errorf("the findings are %+v", findings)
			}
			return nil
		})
		s.admin("status")
	}
}

// A moment is what a tenant had at a time, when the backup of a site had it too.
type moment struct {
	phase  string
	site   *site
	tenant string
	time   time.Time
	keys   []string
}

// noteMoments holds the sampled tenants still until each site has their last write, and notes what
// they have. The first site takes their writes.
func (p *pair) noteMoments(phase string, sites ...*site) {
	p.t.Helper()
	p.awaitWrites(sites[0], time.Now())
	sampled := append(slices.Clone(p.tenants[:min(samples, len(p.tenants))-1]), p.tenants[len(p.tenants)-1])
	keys, revisions := map[string][]string{}, map[string]int64{}
	for _, k := range sampled {
		k.writing.Lock()
		defer k.writing.Unlock()
		sites[0].keyspace = k.name
		revisions[k.name] = sites[0].revision()
		keys[k.name] = sites[0].list(keysAt(revisions[k.name]))
	}

	for _, s := range sites {
		p.awaitKeyspaces(s, sampled, "the backup", func(k keyspaceStatus) bool {
			return k.Name != "" && k.Backup.Revision >= revisions[k.Name]
		})
		for _, k := range sampled {
			p.moments = append(p.moments, moment{phase, s, k.name, time.Now(), keys[k.name]})
		}
	}
	// the backup's times are whole milliseconds, and the next write must have a later one
	time.Sleep(10 * time.Millisecond)
}

// restoreMoments also verifies the whole of both backups.
func (p *pair) restoreMoments() {
	for i, m := range p.moments {
		m.site.keyspace = fmt.Sprint("moment-", i)
		where := fmt.Sprintf("%s %s, from the backup of %s", m.tenant, m.phase, p.nameOf(m.site))
		o := m.site.run(
			"keyspace",
			"restore",
			m.tenant,
			"--at",
			m.time.UTC().Truncate(time.Millisecond).Format(time.RFC3339Nano),
			"--as",
			m.site.keyspace,
		)
		if o.exit != 0 {
			p.t.Errorf("%s: %v", where, o)
			continue
		}
		if err := firstDifference(m.site.list(keysAt(m.site.revision())), m.keys); err != nil {
			p.t.Errorf("%s: %v", where, err)
		}
	}
	for _, s := range []*site{p.a, p.b} {
		s.admin("backup", "verify")
	}
}
