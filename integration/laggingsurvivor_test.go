//go:build e2e && long

package integration

import (
	"errors"
	"strings"
	"testing"

	"flotilla/integration/internal/testbed"
	"flotilla/internal/sys/crashpoint"
)

// The survivor has missed writes and a keyspace, and a recovery that was killed after group 0 has
// begun a new timeline in the backup. The commands for one keyspace must then keep those writes, or
// say where they are.
func TestCommandsForOneKeyspaceFindTheEarlierTimeline(t *testing.T) {
	d := startDisasters(t)
	d.admin("backup", "configure", "--to", d.bucket)
	d.awaitBackup()
	must(t, d.nodes[0].Kill())
	d.nodes[0], d.nodes[1] = d.nodes[1], d.nodes[0] // inKeyspace asks the first
	d.admin("keyspace", "create", "newcomer")
	for _, name := range []string{"a", "b", "newcomer"} {
		d.inKeyspace(name, "put", "key/late", "v")
		d.keys[name] = d.inKeyspace(name, "get", "key/late")
	}

	d.admin("backup", "verify", "--latest") // it waits until all is shipped
	d.nodes[0], d.nodes[1] = d.nodes[1], d.nodes[0]
	d.Kill()
	must(t, d.Start(1))

	atSurvivor := func(args ...string) []string { return d.ClientArgs(d.Peers()[:1], waitTimeout, args...) }
	said, err := run(d.bin, atSurvivor("cluster", "recover", "--gone", "2,3", "--yes", "--from", d.Path("elsewhere"))...)
	if err == nil {
		t.Fatalf("a recovery that cannot read the backup succeeds: %s", said)
	}

	crashing, err := testbed.Crashpoints.Path()
	must(t, err)
	runUntilKilled(t, crashpoint.RecoverCatalog, crashing, atSurvivor("cluster", "recover", "--gone", "2,3", "--yes"))

	d.eventually(t, "a new timeline", func() error {
		timelines := d.offline("backup", "lives", "--from", d.bucket, "-o", "json")
		if strings.Count(timelines, `"life"`) != 2 {
			return errors.New(timelines)
		}
		return nil
	})
	for _, args := range [][]string{
		{"export", "a", d.Path("a.db"), "--stale"},
		{"restore", "a", "--from", d.Path("a.db"), "--yes"},
	} {
		out := d.offline(atSurvivor(append([]string{"keyspace"}, append(args, "-o", "json")...)...)...)
		if !strings.Contains(out, "has later writes") {
			t.Errorf("keyspace %s says nothing of the backup: %s", args[0], out)
		}
	}

	for _, name := range []string{"b", "newcomer"} {
		out := d.offline(atSurvivor("keyspace", "restore", name, "--yes", "-o", "json")...)
		got := d.inKeyspace(name, "get", "key/late")
		if got != d.keys[name] || strings.Contains(out, "has later writes") {
			t.Errorf("keyspace %s has %q after %s", name, got, out)
		}
	}
}
