package declared_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/client"
	"flotilla/client/declared"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd/etcdtest"
)

type cluster struct {
	*etcdtest.Cluster
	t      *testing.T
	client *client.Client
}

func simulate(t *testing.T, nodes int, test func(*testing.T, cluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: nodes})
		native, err := client.Dial(t.Context(), c.NativeConfig(1, pki.AllRights()))
		check(t, err)
		defer native.Close()
		test(t, cluster{c, t, native})
	})
}

func (c cluster) prepare(text string) (*declared.Plan, error) {
	c.t.Helper()
	f, err := declared.Parse("f", text, "")
	check(c.t, err)
	return declared.Prepare(c.t.Context(), c.client, f)
}

func (c cluster) plan(text string) *declared.Plan {
	c.t.Helper()
	p, err := c.prepare(text)
	check(c.t, err)
	return p
}

func (c cluster) apply(text string) {
	c.t.Helper()
	check(c.t, c.plan(text).Apply(c.t.Context(), c.client, declared.Options{}))
	c.wantNoChange(text)
}

func (c cluster) wantNoChange(text string) {
	c.t.Helper()
	if p := c.plan(text); len(p.Changes)+len(p.Warnings()) > 0 {
		c.t.Errorf("still to do: %v %v", p.Changes, p.Warnings())
	}
}

func (c cluster) dump() string {
	state, err := declared.ReadAll(c.t.Context(), c.client)
	check(c.t, err)
	var b strings.Builder
	check(c.t, state.File().WriteYAML(&b))
	return b.String()
}

func TestASecondRunProposesNothingAndWakesNothing(t *testing.T) {
	simulate(t, 3, func(t *testing.T, c cluster) {
		const file = `{cluster: {settings: {replace-after: 2d, replication: 1}}, keyspaces: [{name: "007", quota: 8Gi}, {name: b, quota: 1.1G},
			{name: default, quota: 1Gi, settings: {compaction: 60m, audit-writes: true, read-replicas: 1, replication: 2}}]}`
		c.apply(file)
		time.Sleep(5 * time.Second)
		nodes := []flotilla.NodeID{1, 2, 3}
		for _, do := range []func(flotilla.NodeID){c.Kill, c.Restart} {
			for _, id := range nodes {
				do(id)
			}
		}

		time.Sleep(10 * time.Second)
		applied := c.Node(1).Host.View().Applied
		c.apply(file)
		c.apply(c.dump())
		time.Sleep(200 * time.Millisecond)
		for _, id := range nodes {
			if host := c.Node(id).Host; len(host.AwakeReplicas()) != 1 || host.View().Applied != applied {
				t.Errorf("node %d: group 0 went from %d to %d; awake: %+v",
					id, applied, host.View().Applied, host.AwakeReplicas())
			}
		}
	})
}

func TestARunThatIsInterruptedAtEachStepIsSafeAndEnds(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c cluster) {
		old, next := etcdtest.NewAuthority(t, "old"), etcdtest.NewAuthority(t, "next")
		c.apply(fmt.Sprintf(`keyspaces: [{name: kept, open: true, trust: [pem: %q]}]`, pemOf(old.Certificate)))
		file := fmt.Sprintf(
			`{cluster: {settings: {compaction: 1h}}, keyspaces: [{name: z, quota: 1Mi, trust: [{pem: %q, home: true}]},
			{name: kept, open: false, settings: {compaction: off}, trust: [pem: %[1]q]}]}`,
			pemOf(next.Certificate),
		)
		p := c.plan(file)
		for _, want := range []string{
			"cluster: compaction changes from unset to 1h",
			`the clients of "CN=old"`,
			"shared with keyspace z",
			"even with a password",
		} {
			if got := fmt.Sprint(p.Costs, p.Rights); !strings.Contains(got, want) {
				t.Errorf("no warning %q in %s", want, got)
			}
		}

		for range p.Changes {
			ctx, interrupt := context.WithCancel(t.Context())
			err := p.Apply(ctx, c.client, declared.Options{Done: func(declared.Change) { interrupt() }})
			interrupt()
			p = c.plan(file)
			kept := p.State.Keyspaces["kept"]
			if err == nil && len(p.Changes) > 0 ||
				len(kept.Trust) == 0 ||
				p.State.Settings["compaction"] == "1h" && kept.Settings["compaction"] != "off" {
				t.Fatalf("after %v, with %v left: %+v", err, p.Changes, p.State)
			}
		}

		c.wantNoChange(file)
		isHome := func(name string) bool { return certauth.IsHome(c.Node(1).Host.View(), name, next.Certificate) }
		before, wasFirst := c.dump(), isHome("z")
		c.apply(fmt.Sprintf(`keyspaces: [{name: kept, quota: 1Gi, trust: [{pem: %q, home: true}]}]`, pemOf(next.Certificate)))
		moved := isHome("kept")
		c.apply(before)
		if !wasFirst || !moved || c.dump() != before {
			t.Errorf("the declared one is the home: %v; home moves it: %v; the dump was\n%s\nand is\n%s",
				wasFirst, moved, before, c.dump())
		}
	})
}

func TestTheClusterChecksEverythingBeforehand(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c cluster) {
		home := fmt.Sprintf("trust: [{home: true, pem: %q}]", pemOf(newCA(t, "a")))
		for field, want := range map[string]string{
			"quota: 8g":                   "the unit is unknown",
			"settings: {replicaton: 1}":   "did you mean replication?",
			"settings: {replication: 5}":  "needs 5 nodes",
			"settings: {compaction: 1e3}": `compaction "1e3"`,
			"settings: {compaction: 0}":   `compaction "0"`,
			home:                          "keyspace a is already the home",
			fmt.Sprintf("trust: [pem: %q]", pemOf(c.CA.Certificate)): "the cluster's own",
		} {
			_, err := c.prepare("keyspaces:\n- {name: a, " + home + "}\n- name: b\n  " + field)
			if !errors.Is(err, declared.ErrInvalid) ||
				!strings.HasPrefix(err.Error(), "f:4: keyspace b: ") ||
				!strings.Contains(err.Error(), want) {
				t.Errorf("%.40s: got %v, want %s", field, err, want)
			}
		}
	})
}

func TestLargeFilesAndFullListsOfCAs(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c cluster) {
		var cas string
		for range 2 { // the second list replaces the first, although there is no place for both
			cas = ""
			for range 9 {
				cas += pemOf(newCA(t, "a"))
			}
			c.apply(fmt.Sprintf("keyspaces: [{name: default, trust: [pem: %q]}]", cas))
		}

		var f declared.File
		for i := range 600 {
			f.Keyspaces = append(f.Keyspaces, declared.Keyspace{Name: fmt.Sprintf("%060d", i)}.WithDefaults())
		}

		p, err := declared.Prepare(t.Context(), c.client, f)
		check(t, err)
		if !slices.EqualFunc(p.Changes, f.Keyspaces, func(c declared.Change, k declared.Keyspace) bool {
			return c.Creates() && c.Keyspace == k.Name
		}) {
			t.Errorf("%d changes for %d new keyspaces", len(p.Changes), len(f.Keyspaces))
		}
	})
}
