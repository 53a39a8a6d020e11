package owner

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/testutil/sparse"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

var self = catalog.Identity{ClusterID: wire.ClusterID{0xab}, NodeID: 2, Generation: 0x17}

func TestStoredNamesNeverChange(t *testing.T) {
	const name = "node-2-of-ab000000000000000000000000000000-0000000000000017"
	dir := t.TempDir()
	proof := StoreProof(dir, self, 5, "start-A", []string{filepath.Join(dir, "log")})
	testenv.Must(t, errors.Join(Mark(dir, self), proof, Start("start-A").Mark(dir)))
	testenv.Must(t, MembershipIn(dir, 2).Store(self))
	for file, want := range map[string]string{
		"owner-" + name: "", "owner-start-A": "", "marked-folders": name + " 5\nlog\nstart-A\n", "member-2": name + "\n",
	} {
		if got, err := os.ReadFile(filepath.Join(dir, file)); err != nil || string(got) != want {
			t.Errorf("%s has %q, %v; want %q", file, got, err, want)
		}
	}
}

func TestFolderIntoWhichAnotherWasCopiedIsForeign(t *testing.T) {
	folder, other := filepath.Join(t.TempDir(), "snap"), self
	other.Generation++
	testenv.Must(t, Mark(folder, self))
	if isMarked, err := Check(folder, self); !isMarked || err != nil || MayHoldFiles(folder) {
		t.Errorf("an own empty folder gives %t, %v, and holds files: %t", isMarked, err, MayHoldFiles(folder))
	}

	testenv.Must(t, Mark(folder, other))
	if _, err := Check(folder, self); !errors.As(err, new(*ForeignError)) {
		t.Errorf("two marks give %v", err)
	}

	testenv.Must(t, Unmark(folder))
	if isMarked, err := Check(folder, self); isMarked || err != nil {
		t.Errorf("no mark gives %t, %v", isMarked, err)
	}
}

func TestDamagedNoteStillShowsAMember(t *testing.T) {
	note := MembershipIn(t.TempDir(), self.NodeID)
	if note.IsOfAnother(self) {
		t.Error("a node without a note has been a member")
	}
	testenv.Must(t, note.Store(self))
	if note.IsOfAnother(self) {
		t.Error("the directory's own note is another's")
	}
	testenv.Must(t, os.WriteFile(string(note), nil, 0o600))
	if !note.IsOfAnother(self) {
		t.Error("an empty note counts as none")
	}
}

func TestOnlyTheStartsOfACloneAreForeign(t *testing.T) {
	start := func(dir string) {
		s, log := NewStart(), filepath.Join(dir, "log")
		testenv.Must(t, errors.Join(Mark(log, self), StoreProof(dir, self, 1, s, nil), s.Mark(log)))
	}
	copyOf := func(dir string) string {
		to := t.TempDir()
		testenv.Must(t, os.CopyFS(to, sparse.DirFS(dir)))
		return to
	}
	original := t.TempDir()
	start(original)
	image, clone := copyOf(original), copyOf(original)
	start(clone)
	start(original)

	for from, isForeign := range map[string]bool{original: false, image: false, clone: true} {
		dir := copyOf(original)
		log := filepath.Join(dir, "log")
		testenv.Must(t, errors.Join(os.RemoveAll(log), os.CopyFS(log, sparse.DirFS(filepath.Join(from, "log")))))
		if _, err := Check(log, self); (err != nil) != isForeign {
			t.Errorf("a folder that is foreign (%t) gives %v", isForeign, err)
		}
		testenv.Must(t, os.Remove(filepath.Join(dir, ProofFile)))
		if _, err := Check(log, self); err != nil {
			t.Errorf("without the record of starts: %v", err)
		}
	}
	if marks, _ := namesIn(filepath.Join(original, "log")); len(marks) != 2 {
		t.Errorf("after two starts, the marks are %q", marks)
	}
}
