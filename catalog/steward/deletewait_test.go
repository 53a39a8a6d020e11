package steward

import (
	"testing"

	"flotilla/raft/wire"
)

func TestDeletionWaitsUnlessTheBackupIsKnownToHaveAll(t *testing.T) {
	_, m, _, _ := stewardDuringARestore(t)
	for lag, want := range map[BackupLag]bool{
		{}:                false,
		{Confirmed: true}: false,
		{Lacks: "all", Confirmed: true, Omitted: true}: false,
		{Lacks: "some"}:  true,
		{Unseen: true}:   true,
		{NoQuorum: true}: true,
	} {
		if got := lag.mustWait(m.View()); got != want {
			t.Errorf("with %+v, it waits: %t", lag, got)
		}
	}
}

func TestDeletionThatWaitsStillNeedsAQuorum(t *testing.T) {
	s, m, live, _ := stewardDuringARestore(t)
	err := s.Admin().deleteAfterBackup(t.Context(), &live, BackupLag{Lacks: "some", NoQuorum: true})
	if name := m.View().NameOf(live.ID); wire.CodeOf(err) != wire.CodeUnsafe || name != "a" {
		t.Errorf("the keyspace is called %s, and the error is %v", name, err)
	}
}
