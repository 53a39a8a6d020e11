package machinetest

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"flotilla/internal/sys/pagecache"
	"flotilla/raft/multiraft"
)

// syncRounds is the number of calls from which checkSyncs draws a conclusion.
const syncRounds = 5

// checkSyncs checks that Freeze and Restore leave something on the disk. Harness.Crash cannot show
// that if it copies files, because a copy includes what is only in the kernel's memory.
//
// A correct machine need not sync every file: it may have a journal, an index or a log of its own.
// So a call counts as unsynced only if every file that has changed is. The kernel also writes files
// when it likes, and a machine may write again after its sync. So most calls must be unsynced for
// the check to fail.
func checkSyncs(t *checkRun) {
	// The directories that a test gets from TempDir have one parent.
	files := machineFiles{checkRun: t, root: filepath.Dir(t.TempDir())}
	files.skipUnlessSyncsShow()

	// A new machine may sync once, when it creates its files. One in use may replace a file by
	// another, which ext4 writes out unasked. Each can hide a missing sync, so both are tried.
	used, source := t.newMachine(nil), t.newMachine(nil)
	for _, machine := range []func() multiraft.Snapshotter{
		func() multiraft.Snapshotter { return used },
		func() multiraft.Snapshotter { return t.newMachine(nil) },
	} {
		files.wantSynced("Freeze", func() (call func()) {
			m := machine()
			return func() {
				t.apply(m, t.nextCommands(defaultBatchSize))
				t.must(t.freeze(m).Close(), "close a frozen state that was not written")
			}
		})
		files.wantSynced("Restore", func() (call func()) {
			t.apply(source, t.nextCommands(defaultBatchSize))
			m, state := machine(), t.stateOf(source)
			return func() {
				t.must(m.Restore(t.lastIndex, bytes.NewReader(state)), "restore %d bytes", len(state))
			}
		})
	}
}

// machineFiles are the files of all machines of one check.
type machineFiles struct {
	*checkRun
	root string
}

// skipUnlessSyncsShow skips the check unless the kernel tells a written file from a synced one.
func (f machineFiles) skipUnlessSyncsShow() {
	path := filepath.Join(f.TempDir(), "probe")
	var shows bool
	var err error
	// The kernel may happen to write the file at once.
	for try := 0; try < syncRounds && !shows && err == nil; try++ {
		f.must(os.WriteFile(path, []byte("not synced"), 0o600), "write a file")
		shows, err = pagecache.HasUnsynced(path)
		f.must(os.Remove(path), "remove a file")
	}
	if err != nil {
		f.Skipf("only Linux 6.5 and later show whether a file was synced: %v", err)
	}
	if !shows {
		f.Skipf("%s does not show whether a file was synced: set TMPDIR to a directory on a disk", f.root)
	}
}

// wantSynced makes syncRounds calls, and ends the check if most of them have synced nothing. The
// files that prepare changes do not count.
func (f machineFiles) wantSynced(method string, prepare func() (call func())) {
	var changing, unsynced int
	var example string
	for range syncRounds {
		call := prepare()
		before := f.hashes()
		call()
		// Ask about syncs first, to leave the kernel no time.
		isUnsynced := f.unsynced()
		changed, synced := 0, 0
		for path, hash := range f.hashes() {
			if hash == before[path] {
				continue
			}
			changed++
			if isUnsynced[path] {
				example = path
			} else {
				synced++
			}
		}

		if changed > 0 {
			changing++
		}
		if changed > 0 && synced == 0 {
			unsynced++
		}
	}

	if changing == 0 {
		f.Skipf("the machine changes no file in a directory from TempDir, so its syncs cannot be seen")
	}
	if 2*unsynced > changing {
		f.Fatalf("%d of %d calls of %s have synced none of the files that changed, such as %s: "+
			"a power cut would lose the state after the log that led to it is discarded", unsynced, changing, method, example)
	}
}

// hashes returns a hash of each file's content, by path.
func (f machineFiles) hashes() map[string][sha256.Size]byte {
	hashes := map[string][sha256.Size]byte{}
	f.each(func(path string) error {
		content, err := os.ReadFile(path)
		if len(content) > 0 { // an empty file has nothing to sync
			hashes[path] = sha256.Sum256(content)
		}
		return err
	})
	return hashes
}

// unsynced returns the set of files with content that is only in memory.
func (f machineFiles) unsynced() map[string]bool {
	unsynced := map[string]bool{}
	f.each(func(path string) (err error) {
		unsynced[path], err = pagecache.HasUnsynced(path)
		return err
	})
	return unsynced
}

// each visits the regular files. A machine may remove some meanwhile, as when it compacts them.
func (f machineFiles) each(visit func(path string) error) {
	err := filepath.WalkDir(f.root, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			err = visit(path)
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	})
	f.must(err, "read the machine's files")
}
