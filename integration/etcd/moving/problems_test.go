//go:build long

package moving

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// forSmallSource runs a trial with a source of one member that has some keys. At the small size it
// takes only one kind of source.
func forSmallSource(t *testing.T, small kind, trial func(*testing.T, *migration)) {
	forKinds(t, size([]kind{small}, kinds), func(t *testing.T, k kind) {
		w := newMigration(t, setup{source: k, nodes: size(1, 3), defaultTimings: *full})
		w.source.putMany("old/", 5)
		trial(t, w)
	})
}

func (w *migration) awaitNoProblem() {
	w.t.Helper()
	w.within(rig.Timeout/2, "the end of the problem", func(context.Context) error {
		if link := w.link(); !link.Measured || len(link.Problems) > 0 {
			return fmt.Errorf("the link is %+v", link)
		}
		return nil
	})
}

// offline calls change while the site's only member is stopped, and waits until that serves again.
func (s *site) offline(change func(*rig.Member)) {
	s.t.Helper()
	m := s.Members[0]
	s.kill(m)
	change(m)
	s.start(m)
	s.revision()
}

// TestPlantedDifference changes one byte in etcd's database, which has no checksums. No watch shows
// such a change.
func TestPlantedDifference(t *testing.T) {
	forKinds(t, size([]kind{etcd34}, []kind{etcd34, etcd37}), func(t *testing.T, k kind) {
		w := newMigration(t, setup{source: k})
		w.source.put("old/50/planted", "balance=100")
		// more revisions than a link checks when it reconnects
		w.source.putMany("old/", size(100, 2000))
		w.follow()
		w.target.admin("keyspace", "compare", name)
		w.source.offline(func(m *rig.Member) {
			file := filepath.Join(m.Data, "member", "snap", "db")
			content, err := os.ReadFile(file)
			must(t, err)
			must(t, os.WriteFile(file, bytes.ReplaceAll(content, []byte("balance=100"), []byte("balance=900")), 0o600))
		})
		for what, list := range map[string]listing{"keys": keysAt(0), "hashes": hashAt(0), "events": eventsOf(2, 3)} {
			if firstDifference(w.target.list(list), w.source.list(list)) == nil {
				t.Fatalf("the trials' own comparison of %s misses the difference", what)
			}
		}

		w.source.put("new", "")
		w.awaitRevision()
		w.requireRefusedSwitch("old/50/planted")
		w.requireFinding("link_diverged")
		w.follow()
		w.requireEqual()
		w.switchOver()
	})
}

// requireCopyKept has lose destroy the source's history. The copy may then be the only good one, so
// it must not change.
func (w *migration) requireCopyKept(code, reason string, lose func()) {
	w.t.Helper()
	w.follow()
	w.source.putMany("lost/", 20)
	want := w.source.list(keysAt(w.awaitRevision()))
	lose()
	w.requireFinding(code)
	w.source.putMany("other/", 50)
	w.requireRefusedSwitch(reason)
	w.target.restart(w.target.Members...)
	w.awaitFinding(code)
	w.switchOver("--source-lost")
	must(w.t, firstDifference(w.target.list(keysAt(0)), want))
}

// imageDisk copies the data directory of the site's only member, and returns a function that goes
// back to that copy.
func (s *site) imageDisk() (revert func()) {
	image := filepath.Join(s.Dir, "image")
	s.offline(func(m *rig.Member) { must(s.t, exec.Command("cp", "-a", m.Data, image).Run()) })
	return func() {
		s.offline(func(m *rig.Member) { must(s.t, errors.Join(os.RemoveAll(m.Data), os.Rename(image, m.Data))) })
	}
}

func TestSourceRestored(t *testing.T) {
	forSmallSource(t, etcd37, func(_ *testing.T, w *migration) {
		w.requireCopyKept("source_restored", "restored", w.source.imageDisk())
	})
}

// TestSourceRestoredUnseen lets the restored source pass the copy's revision before the link
// reaches it again.
func TestSourceRestoredUnseen(t *testing.T) {
	forSmallSource(t, etcd34, func(_ *testing.T, w *migration) {
		revert := w.source.imageDisk()
		w.requireCopyKept("source_restored", "restored", func() {
			for _, m := range w.target.Members {
				w.target.pause(m)
			}
			revert()
			w.source.putMany("unseen/", 50)
			for _, m := range w.target.Members {
				w.target.resume(m)
			}
		})
	})
}

// saveSnapshot saves the site's only member, and returns a function that restores it as is advised
// for Kubernetes.
func (w *migration) saveSnapshot() (restoreWithBump func()) {
	stream, err := w.source.client().SnapshotWithVersion(w.boundedContext())
	must(w.t, err)
	snapshot, err := io.ReadAll(stream.Snapshot)
	file := filepath.Join(w.source.Dir, "snapshot.db")
	must(w.t, errors.Join(err, stream.Snapshot.Close(), os.WriteFile(file, snapshot, 0o600)))
	return func() {
		w.source.offline(func(m *rig.Member) {
			must(w.t, os.RemoveAll(m.Data))
			_, err := rig.Etcdutl.Run(
				w.t.Context(),
				"snapshot",
				"restore",
				file,
				"--data-dir",
				m.Data,
				"--name",
				strconv.Itoa(m.ID),
				"--initial-cluster",
				fmt.Sprint(m.ID, "=http://", m.Peer),
				"--initial-advertise-peer-urls",
				"http://"+m.Peer,
				"--bump-revision",
				"1000000000",
				"--mark-compacted",
			)
			must(w.t, err)
		})
	}
}

// To a watch, a restore with a bump looks like a compaction that has overtaken it.
func TestSourceRestoredWithBump(t *testing.T) {
	t.Parallel()
	w := newMigration(t, setup{source: etcd37})
	w.source.putMany("old/", 5)
	w.requireCopyKept("source_restored", "restored", w.saveSnapshot())
}

// The restore leaves a record without a key, which etcd hashes from then on.
func TestHashOfASourceThatWasOnceRestoredWithBump(t *testing.T) {
	t.Parallel()
	w := newMigration(t, setup{source: etcd37})
	w.source.putMany("old/", 5)
	w.saveSnapshot()()
	w.source.putMany("new/", 5)
	w.follow()
	w.target.admin("keyspace", "compare", w.target.keyspace, "--hash")
	w.switchOver("--ignore-writers")
}

func TestSourceReplaced(t *testing.T) {
	forSmallSource(t, otherFlotilla, func(t *testing.T, w *migration) {
		w.requireCopyKept("source_replaced", "cluster", func() {
			if w.source.Server == rig.Flotilla {
				w.source.admin("keyspace", "delete", rig.Default, "--yes")
				w.source.admin("keyspace", "reuse", rig.Default, "--keep-certificates")
				w.source.admin("keyspace", "create", rig.Default)
				return
			}
			w.source.offline(func(m *rig.Member) {
				must(t, os.RemoveAll(m.Data))
				m.AddFlags("--initial-cluster-token", "another")
			})
		})
		w.awaitFinding("source_unfenced")
		if alarms := w.source.alarms(); len(alarms) > 0 {
			t.Errorf("another cluster at the source's address was fenced: %v", alarms)
		}
	})
}

func TestSourceDisarmed(t *testing.T) {
	forSmallSource(t, etcd34, func(t *testing.T, w *migration) {
		w.follow()
		w.switchOver()
		w.requireFenced()
		// all alarms, as etcdctl does
		_, err := w.source.client().AlarmDisarm(w.boundedContext(), &clientv3.AlarmMember{})
		must(t, err)
		w.requireFinding("source_disarmed")
		w.requireFenced()
		w.switchOver()
		w.awaitNoProblem()
		w.target.admin("keyspace", "finish", name, "--yes")
		w.requireFenced()
	})
}

func TestWrongCredentials(t *testing.T) {
	forSmallSource(t, etcd37, func(t *testing.T, w *migration) {
		w.source.enableAuth()
		w.writeCredential("password", "mistyped")
		began := time.Now()
		o := w.target.run(w.followArgs(name)...)
		took := time.Since(began)
		if o.exit == 0 || !strings.Contains(o.stderr, "password") || *full && took > reportLimit {
			t.Fatalf("follow with a wrong password, after %v: %v", took, o)
		}

		w.writeCredential("password", rootPassword)
		w.follow()
		_, err := w.source.client().UserChangePassword(w.boundedContext(), "root", "rotated")
		must(t, err)
		w.requireFinding("source_credentials")
		w.source.password, w.target.password = "rotated", "rotated"
		w.source.putMany("new/", 5)
		w.writeCredential("password", "rotated")
		w.awaitNoProblem()
		w.requireEqual()
	})
}

func TestFullQuota(t *testing.T) {
	forSmallSource(t, etcd37, func(_ *testing.T, w *migration) {
		w.follow("--quota", "1MiB")
		for i := range 8 {
			w.source.put(fmt.Sprint("large/", i), strings.Repeat("v", 256<<10))
		}
		w.requireFinding("link_quota")
		w.requireRefusedSwitch("quota")
		w.target.admin("keyspace", "quota", name, "64MiB")
		w.awaitNoProblem()
		w.requireEqual()
		w.switchOver()
		w.target.put("after", "the switch")
	})
}
