package recovery

import (
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

func TestBackupStandsInForAReplicaThatCannotLead(t *testing.T) {
	for shipped, want := range map[wire.Index]string{7: ops.FromBackup, 6: ops.FromNothing} {
		p := groupPlan{
			Keyspace: "a", Source: 1, Backup: ops.BackupCopy{Index: shipped},
			err:              refusal("damaged"),
			lastCommandIndex: 7,
		}
		p.choose(&catalog.View{}, false)
		if p.From != want {
			t.Errorf("with a backup up to %d it comes from %s", shipped, p.From)
		}
	}
}

// A restore would be refused, and the recovery would never end.
func TestGroupWithoutNameOrRouteIsNotPlannedFromTheBackup(t *testing.T) {
	for source, want := range map[wire.NodeID]string{1: ops.FromSurvivor, wire.NoNode: ops.FromNothing} {
		ahead := ops.BackupCopy{Ahead: true, Group: 5}
		p := groupPlan{Group: 5, Source: source, Backup: ahead}
		p.choose(&catalog.View{}, false)
		if p.From != want {
			t.Errorf("with the survivor %d it comes from %s, not from %s", source, p.From, want)
		}
	}
}

// The comparison calls the backup ahead of a replica whose log it cannot read.
func TestBackupDoesNotReplaceABrokenReplicaThatMayHaveMore(t *testing.T) {
	for _, name := range []string{"a", ""} {
		for last, want := range map[wire.Index]string{0: ops.FromNothing, 7: ops.FromBackup, 8: ops.FromNothing} {
			v := &catalog.View{}
			v.Groups = []catalog.Group{{ID: 1, Name: name, Members: wire.Membership{Voters: ids{1, 2, 3}}}}
			v.Routing.Shards[0] = 1
			p := planGroup(v, 1, ids{1}, map[wire.NodeID]ReplicaReport{1: {
				HasReplica:  true,
				LastCommand: last,
				Report:      Report{Node: 1, Last: last, Removed: ids{2, 3}, Fault: "it is not running"},
			}})
			p.Backup = ops.BackupCopy{Ahead: true, Group: 1, Index: 7}
			p.choose(v, false)
			if p.From != want {
				t.Errorf("%s with a log up to %d comes from %s, not from %s", p.Name(), last, p.From, want)
			}
		}
	}
}

func TestASecondRecoveryKeepsTheWritesSinceTheFirst(t *testing.T) {
	for revision, want := range map[int64]string{50: ops.FromBackup, 5e12: ops.FromSurvivor} {
		earlier := ops.BackupCopy{Ahead: true, Earlier: true, Group: 1, Index: 100, Revision: 90}
		p := groupPlan{
			Group: 1, Keyspace: "a", Source: 1, Revision: revision, Backup: earlier,
			lastCommandIndex: 60,
		}
		p.choose(&catalog.View{}, false)
		if p.From != want {
			t.Errorf("at revision %d it comes from %s, not from %s", revision, p.From, want)
		}
	}
}

// The old group's log ends in a command at index 7. The successor's own index proves nothing.
func TestALostSuccessorReplacesOnlyWhatTheBackupHas(t *testing.T) {
	for _, c := range []struct {
		name          string
		source        wire.NodeID
		replacedUpTo  wire.Index
		withoutBackup bool
		want          string
	}{
		{name: "all is shipped", source: 1, replacedUpTo: 7, want: ops.FromBackup},
		{name: "a write is not shipped", source: 1, replacedUpTo: 6, want: ops.FromNothing},
		{name: "the operator chooses", source: 1, replacedUpTo: 6, withoutBackup: true, want: ops.FromSurvivor},
		{name: "no replica is left", want: ops.FromBackup},
	} {
		successor := ops.BackupCopy{Ahead: true, Group: 2, Index: 100}
		p := groupPlan{
			Group: 1, Keyspace: "a", Source: c.source, Backup: successor,
			lastCommandIndex: 7,
			replacedUpTo:     c.replacedUpTo,
		}
		p.choose(&catalog.View{}, c.withoutBackup)
		if p.From != c.want {
			t.Errorf("%s: it comes from %s, not from %s", c.name, p.From, c.want)
		}
	}
}

// The backup would take the place of the keyspace by deleting it, which the nodes refuse.
func TestKeptKeyspaceIsNotPlannedFromTheBackup(t *testing.T) {
	v := &catalog.View{}
	v.Groups = []catalog.Group{{ID: 2, Name: "a-replaced-2", Until: catalog.Forever}}
	for source, want := range map[wire.NodeID]string{1: ops.FromSurvivor, wire.NoNode: ops.FromNothing} {
		p := groupPlan{
			Group: 2, Keyspace: "a-replaced-2", Source: source,
			Backup: ops.BackupCopy{Ahead: true, Name: "a", Group: 2},
		}
		p.choose(v, false)
		problem := p.result().Problem
		namesCopies := strings.Contains(problem, p.Backup.CopyCommand()) && strings.Contains(problem, "aside list")
		if p.From != want || namesCopies != (want == ops.FromNothing) {
			t.Errorf("with the survivor %d it comes from %s, not from %s: %s", source, p.From, want, problem)
		}
	}
}
