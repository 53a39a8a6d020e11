package restorepoint

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/backupcheck"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// fakeCluster runs one keyspace.
type fakeCluster struct {
	backupcheck.Client
	keyspace protocol.KeyspaceStatus
	timeline string
}

func (c *fakeCluster) Survey(context.Context) (st client.Status, _ error) {
	st.Keyspaces = []protocol.KeyspaceStatus{c.keyspace}
	return st, nil
}

func (c *fakeCluster) BackupSettings(context.Context) (catalog.Backup, error) {
	return catalog.Backup{Timeline: c.timeline}, nil
}

// fakeBackup returns the same revision of one group for every moment.
type fakeBackup struct {
	Backup
	group    wire.GroupID
	revision int64
}

func (b *fakeBackup) Timeline() string { return "first" }

func (b *fakeBackup) RestoreNamesake(context.Context, string, wire.GroupID, backup.Moment) (*backup.State, error) {
	return &backup.State{Group: b.group, Revision: b.revision, Latest: true, Complete: time.Now()}, nil
}

func (b *fakeBackup) NewestCatalog(context.Context) (*catalog.View, error) {
	return &catalog.View{}, nil
}

func (b *fakeBackup) List(context.Context, string) ([]backup.Span, error) { return nil, nil }

func (b *fakeBackup) LastWritten(context.Context, string) (backup.Written, bool, error) {
	return backup.Written{Revision: 4}, true, nil
}

func (b *fakeBackup) Moved(context.Context) (string, error) { return "the backup has moved", nil }

// shop returns a healthy keyspace of group 7 that has shipped all of its revisions.
func shop(revision int64) protocol.KeyspaceStatus {
	return protocol.KeyspaceStatus{
		Name: "shop", Group: 7, State: protocol.GroupOK, Revision: revision,
		Backup: &protocol.KeyspaceBackup{Revision: revision},
	}
}

func choose(ctx context.Context, c *fakeCluster, b Backup, q Request) (*Point, error) {
	q.Name = "shop"
	q.ShowListing = func(ctx context.Context) (context.Context, func()) { return ctx, func() {} }
	return Choose(ctx, backupcheck.Cluster{Client: c, Timeout: time.Second}, b, q)
}

func is[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}

func TestAStateThatIsKnownToBeWrongIsRefused(t *testing.T) {
	const empty = backup.EmptyRevision
	for name, c := range map[string]struct {
		q       Request
		live    int64
		saved   fakeBackup
		refusal func(error) bool
	}{
		"the last objects are lost":         {Request{}, 9, fakeBackup{group: 7, revision: 8}, is[*LostEndError]},
		"only an earlier keyspace is saved": {Request{}, 9, fakeBackup{group: 6, revision: 8}, is[*NoBaseError]},
		"the keyspace was created again":    {Request{}, empty, fakeBackup{group: 7, revision: empty}, is[*EmptyError]},
		"a group is ahead of its backup":    {Request{Group: 7}, 9, fakeBackup{group: 7, revision: 8}, is[*BehindError]},
	} {
		synctest.Test(t, func(t *testing.T) {
			cluster, b := &fakeCluster{keyspace: shop(c.live)}, &c.saved
			if _, err := choose(t.Context(), cluster, b, c.q); !c.refusal(err) {
				t.Errorf("%s: got %v", name, err)
			}
			c.q.Moment.Revision = c.saved.revision
			if _, err := choose(t.Context(), cluster, b, c.q); err != nil {
				t.Errorf("%s: its revision cannot be restored: %v", name, err)
			}
		})
	}
}

func TestANamedBackupIsNotComparedWithTheCluster(t *testing.T) {
	q := Request{Source: backup.Source{URL: "/elsewhere"}}
	p, err := choose(t.Context(), &fakeCluster{keyspace: shop(9)}, &fakeBackup{group: 6, revision: 8}, q)
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(strings.Join(p.Gaps, ""), "moved") || p.Past == nil {
		t.Errorf("got the gaps %q, and the last users from %v", p.Gaps, p.Past)
	}
}

func TestTheLatestStateComesFromATimelineThatBeganDuringTheWait(t *testing.T) {
	q := Request{Reopen: func(context.Context) (Backup, error) { return &fakeBackup{group: 7, revision: 9}, nil }}
	cluster := &fakeCluster{keyspace: shop(9), timeline: "second"}
	p, err := choose(t.Context(), cluster, &fakeBackup{group: 7, revision: 8}, q)
	if err != nil || p.State.Revision != 9 {
		t.Errorf("got %+v, %v; want revision 9", p, err)
	}
}

func TestAnEarlierTimelineIsReadOnlyIfTheOperatorNamesNoBackup(t *testing.T) {
	newest := ops.BackupCopy{Earlier: true, Timeline: "earlier"}
	for want, source := range map[string]backup.Source{
		"earlier": {},
		"named":   {Timeline: "named"},
		"":        {URL: "/elsewhere"},
	} {
		q := Request{Source: source, Newest: newest}
		if got := q.SourceToRead().Timeline; got != want {
			t.Errorf("%+v: got the timeline %q, want %q", source, got, want)
		}
	}
}
