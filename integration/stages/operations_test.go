//go:build integration

package stages

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla"
	"flotilla/client"
	"flotilla/client/declared"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/stage"
	"flotilla/internal/operator/disaster"
	"flotilla/server/etcd/etcdtest"
)

// Each operation is carried out on the subject, and returns what it has been seen to do. It fails
// the test itself if that is not all that the outcome stands for.

func (s *scene) delete() outcome {
	err := s.admin.DeleteKeyspace(s.bounded(), s.name)
	if err != nil {
		return s.failed(err)
	}
	time.Sleep(shipping)
	if s.stageNow() == stage.Deleting {
		return s.endsWithOutage()
	}
	return s.left()
}

func (s *scene) resume() outcome {
	err := s.admin.SetKeyspaceSuspended(s.bounded(), s.name, false)
	if err != nil {
		return s.failed(err)
	}
	if s.holder() == s.group {
		s.expect("the keyspace", s.read(s.name), s.last)
		return s.left()
	}
	s.expectRevived()
	return revived
}

// expectRevived checks that an ordinary keyspace has taken the subject's place.
func (s *scene) expectRevived() {
	s.t.Helper()
	at := s.view().StageOf(s.holder())
	if at != stage.Live {
		s.t.Fatalf("the copy is at the stage %q", at)
	}
	if s.tryPut(s.name, "past the fence") == nil {
		s.t.Fatal("the copy has lost the fence")
	}
	s.setFence(s.name, false)
	s.expect("the copy", s.read(s.name), s.last)

	s.put(s.name, "resumed")
	s.endOutage()
	time.Sleep(2 * shipping)
	backedUp, _ := s.readBackup(s.name, 0)
	s.expect("the backup of the copy", backedUp, s.read(s.name))
	if s.stageNow() != stage.Deleted {
		s.t.Errorf("the immutable keyspace is left at the stage %q", s.stageNow())
	}
}

// restoreOver restores an earlier state in place, under the subject's name.
func (s *scene) restoreOver() outcome {
	err := s.restore(s.name, s.saved, true)
	if err != nil {
		return s.failed(err)
	}
	got := s.read(s.name)
	if !got.isRestoredFrom(s.early) || got.revision <= s.last.revision {
		s.t.Errorf("the restore of %+v over %+v gives %+v", s.early, s.last, got)
	}
	if !s.stageNow().HasLostName() {
		s.expectUnchanged()
		return created
	}
	s.expect("the replaced keyspace", s.readImmutable(s.view().NameOf(s.group)), s.last)
	return swapped
}

// restoreFrom restores the subject's group from the backup, under a new name.
func (s *scene) restoreFrom() outcome {
	got, found := s.readBackup(s.savedAs(), s.group)
	s.expectUnchanged()
	if !found {
		return unknown
	}
	return s.keysIn(got)
}

func (s *scene) copy() outcome {
	_, err := s.admin.CopyKeyspace(s.bounded(), s.name, "twin", 0)
	if err != nil {
		return s.failed(err)
	}
	s.expectUnchanged()
	return s.keysIn(s.read("twin"))
}

// recover loses all nodes but one, and recovers the cluster with the help of its backup.
func (s *scene) recover() outcome {
	for _, id := range s.others(1) {
		s.Kill(id)
	}
	s.endOutage()
	time.Sleep(shipping) // The survivor notices the deaths.

	s.reconnect()
	saved := disaster.NewBackup(s.admin, disaster.BackupOptions{})
	defer saved.Close()
	result, err := disaster.Recover(s.ctx, s.admin, disaster.Request{Gone: []flotilla.NodeID{2, 3}, Backup: saved})
	if err != nil {
		s.t.Fatalf("%v: %+v", err, result)
	}
	time.Sleep(2 * time.Minute) // Whatever was to delete the keyspace has had its turn.
	return s.left()
}

// standby has another cluster follow all keyspaces.
func (s *scene) standby() outcome {
	other := s.OtherSite(etcdtest.Options{TLS: true})
	operator := other.Client()
	source := strings.TrimPrefix(s.URL(1), "https://")
	text := fmt.Sprintf("standby: {of: [%s], credentials: %q}", source, s.StandbyCredentials())
	file, err := declared.Parse("standby.yaml", text, "")
	s.must(err)
	plan, err := declared.Prepare(s.bounded(), operator, file)
	s.must(err)
	s.must(plan.Apply(s.bounded(), operator, declared.Options{}))
	time.Sleep(shipping)

	state, err := ops.ShowStandby.Call(s.bounded(), operator, ops.StandbyRequest{})
	s.must(err)
	if !slices.Contains(state.Current, "default") || len(state.Copy) > 0 {
		s.t.Fatalf("the standby is not complete: %+v", state)
	}
	s.expectUnchanged()
	_, found := other.Node(1).Host.View().Keyspace(s.name)
	if !found {
		return noCopy
	}
	atStandby := &scene{Cluster: other, t: s.t, ctx: s.ctx, admin: operator}
	s.expect("the standby's copy", atStandby.readImmutable(s.name), s.last)
	return hasCopy
}

// retention lets the day of a replaced keyspace pass, and then the retention of the backup.
func (s *scene) retention() outcome {
	s.skip(25 * time.Hour)
	time.Sleep(2 * keep)
	switch at := s.stageNow(); {
	case at == stage.Deleting:
		// All nodes have crashed, so they first wait for their old heartbeat to lapse.
		return s.endsWithOutageAfter(25 * time.Second)
	case at == stage.Deleted:
		_, found := s.readBackup(s.savedAs(), s.group)
		if !found {
			return erased
		}
	case s.hadName():
		s.expectInBackup()
	}
	return s.left()
}

// failed returns the outcome of a command that has failed, and checks that it has changed nothing.
func (s *scene) failed(err error) outcome {
	s.t.Helper()
	s.t.Log(err)
	s.expectUnchanged()
	switch {
	case errors.Is(err, client.ErrNotFound):
		return unknown
	case errors.Is(err, client.ErrPrecondition):
		return refused
	}
	return outcome("fails with: " + err.Error())
}

// left returns the outcome by what is left of the subject.
func (s *scene) left() outcome {
	s.t.Helper()
	switch at := s.stageNow(); at {
	case s.stage:
		s.expectUnchanged()
		return same
	case stage.Kept, stage.Abandoned:
		s.expectAllKeys()
		return kept
	case stage.Deleted:
		_, isTaken := s.view().NameOwner(s.name)
		if isTaken {
			s.t.Errorf("the name %s is not free", s.name)
		}
		if s.hadName() {
			s.expectInBackup()
		}
		return gone
	default:
		return outcome(fmt.Sprintf("leads to the stage %q", at))
	}
}

// endsWithOutage checks that the subject's deletion waits for the backup, and for nothing else.
func (s *scene) endsWithOutage() outcome {
	s.t.Helper()
	return s.endsWithOutageAfter(0)
}

func (s *scene) endsWithOutageAfter(delay time.Duration) outcome {
	s.t.Helper()
	s.expectUnchanged()
	s.endOutage()
	time.Sleep(delay + 2*shipping)
	if s.left() != gone {
		return "waits although the backup is back"
	}
	return waits
}

func (s *scene) keysIn(got contents) outcome {
	switch got {
	case s.last:
		return allKeys
	case s.early:
		return oldKeys
	}
	return outcome(fmt.Sprintf("gives %+v of %+v", got, s.last))
}

// expectUnchanged checks the subject's row and its keys.
func (s *scene) expectUnchanged() {
	s.t.Helper()
	now, _ := s.view().FindGroup(s.group)
	isSame := s.stageNow() == s.stage &&
		now.Name == s.row.Name &&
		now.Until == s.row.Until &&
		now.Access.Equal(s.row.Access)
	if !isSame {
		s.t.Fatalf("the row was %+v, and is %+v", s.row, now)
	}
	if now.Name != "" {
		s.expectAllKeys()
	}
}

func (s *scene) expectAllKeys() {
	s.t.Helper()
	got := s.readImmutable(s.name)
	if !got.isRestoredFrom(s.last) {
		s.t.Errorf("the keyspace has %+v, and had %+v", got, s.last)
	}
	if s.stageNow().IsSetAside() && s.tryPut(s.name, "intruder") == nil {
		s.t.Errorf("it takes a write at the stage %q", s.stageNow())
	}
}

func (s *scene) expectInBackup() {
	s.t.Helper()
	got, _ := s.readBackup(s.savedAs(), s.group)
	s.expect("the backup", got, s.last)
}

// hadName reports whether the subject has been a tenant's keyspace.
func (s *scene) hadName() bool {
	return s.stage == stage.Live || s.stage == stage.Deleted || s.stage.HasLostName()
}

// savedAs returns the name under which a backup would have the subject.
func (s *scene) savedAs() string { return cmp.Or(s.row.OwnName(), tenant) }

// holder returns the group that has the subject's name now.
func (s *scene) holder() flotilla.GroupID {
	id, _ := s.view().Keyspace(s.name)
	return id
}
