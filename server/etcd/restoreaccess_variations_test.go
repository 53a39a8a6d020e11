//go:build integration

package etcd_test

import (
	"bytes"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/etcdcaller"
	"flotilla/server/etcd/etcdtest"
)

// failingKeyspace is a cluster of three whose keyspace "a" can lose its quorum while group 0 lives.
type failingKeyspace struct {
	*etcdtest.Cluster
	id     flotilla.GroupID
	voters []flotilla.NodeID
	// admin is at a node without a replica.
	admin admintest.Admin
	// empty was saved before the keyspace had users, and early when it had only "early".
	empty, early []byte
}

// newFailingKeyspace places "a" on two nodes, so that the loss of either ends its quorum.
func newFailingKeyspace(t *testing.T, roundTrip time.Duration) *failingKeyspace {
	k := &failingKeyspace{Cluster: etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, RoundTrip: roundTrip})}
	k.id = k.Create("a")
	k.voters = shrinkToTwoVoters(t.Context(), t, k.Cluster, "a", k.id)
	k.admin = admintest.Of(k.Node(6 - k.voters[0] - k.voters[1]).Host)
	k.empty = savedState(t, k.Node(k.voters[0]), k.id)
	k.early = k.addUser(t, "early")
	return k
}

// addUser returns the state that has the new user.
func (k *failingKeyspace) addUser(t *testing.T, name string) []byte {
	leader := k.Node(k.Leader("a"))
	etcdcaller.AddUser(t, leader, k.id, name)
	return savedState(t, leader, k.id)
}

func (k *failingKeyspace) restore(t *testing.T, saved []byte, o flotilla.RestoreOptions) error {
	time.Sleep(10 * time.Second) // the others notice a death
	awaitAdministration(t.Context(), t, k.admin)
	return errOf(k.admin.Lifecycle.Restore(t.Context(), "a", bytes.NewReader(saved), o))
}

func (k *failingKeyspace) wantUsers(t *testing.T, want string) {
	t.Helper()
	time.Sleep(time.Second)
	wantError(t, equal(usersOf(t, k.Node(k.Leader("a")), "a"), want), nil)
}

func TestANodeWithoutAReplicaKeepsTheUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newFailingKeyspace(t, 0)
		k.addUser(t, "late")
		wantError(t, k.restore(t, k.early, replaceOptions), nil)
		k.wantUsers(t, "early: late:")
	})
}

// The leader dies before it has told the survivor that the last change is committed.
func TestARestoreKeepsTheUsersInASurvivorsLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newFailingKeyspace(t, 20*time.Millisecond)
		leader := k.Leader("a")
		k.addUser(t, "late")
		k.Isolate(leader)
		k.Kill(leader)
		wantError(t, k.restore(t, k.early, replaceOptions), nil)
		k.wantUsers(t, "early: late:")
	})
}

func TestARestoreTakesNoOlderUsersFromASurvivor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newFailingKeyspace(t, 0)
		// This stands for a state that the lost replicas have uploaded.
		mustValue(k.admin.Lifecycle.Copy(t.Context(), "a", "ahead", 0))
		ahead, at := mustValue(k.admin.FindKeyspace(t.Context(), "ahead")), k.Node(k.Leader("ahead"))
		etcdcaller.AddUser(t, at, ahead, "late")
		newer := savedState(t, at, ahead)
		k.Kill(k.voters[0])
		wantRefusal(t, k.restore(t, newer, replaceOptions), flotilla.CodeUnsafe, "older users than the saved state")
	})
}

func TestSavedUsersMustBeAskedForIfNoReplicaAnswers(t *testing.T) {
	for _, hasUsers := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			k := newFailingKeyspace(t, 0)
			wantError(t, k.admin.SetKeyspace(t.Context(), "a", "replication", "1"), nil)
			time.Sleep(20 * time.Second) // the other replica goes
			last := k.Leader("a")
			k.Kill(last)
			k.admin = admintest.Of(k.Node(slices.Min(k.Running())).Host)
			if !hasUsers {
				wantError(t, k.restore(t, k.empty, replaceOptions), nil)
				return
			}
			wantRefusal(t, k.restore(t, k.early, replaceOptions), flotilla.CodeUnsafe, "--saved-users")
			wantError(t, k.restore(t, k.early, flotilla.RestoreOptions{State: true, Replace: true, SavedUsers: true}), nil)
			k.wantUsers(t, "early:")
		})
	}
}
