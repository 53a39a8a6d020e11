package mvcc

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"syscall"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
)

// Loss describes the data that File.Rescue could not find in any file. It is zero if the rescued
// state is complete.
//
// Rescue rebuilds a keyspace's state from damaged files, and its caller then applies the rest of
// the Raft log to that state. If a key's value is lost, leaving the key out would change what later
// commands do, and so their revisions. Rescue therefore writes a placeholder, a record with a
// made-up value, and provides a command that deletes it in the end.
type Loss struct {
	// Keys lists, in order, the keys that existed and whose values are lost. The rescued state has
	// a placeholder for each, with the original revisions, version and lease. So the later commands
	// of the log have their original outcome, unless they compare the value.
	Keys [][]byte
	// Notes describe what is missing, for the operator. They are empty only if the state is
	// complete.
	Notes []string
	// Share is the fraction of the state's size that is missing, from 0 to 1.
	Share float64
	// Finish holds commands that the caller must apply after the rest of the log. They delete the
	// placeholders that no later command has overwritten.
	Finish [][]byte
	// Unread is the error of a read that failed with an I/O error, if there was one. The data may
	// be intact in that case, so another attempt may recover more.
	Unread error
}

// lostValue is the value of a placeholder.
const lostValue = "flotilla: this value was lost"

// lostKey is a key whose latest version is known from the index, but whose record is intact in no
// file. A record is one change of a key, and holds the value. It is stored at a position, which is
// a revision and a number within that revision (sub). The index gives each key's latest position,
// with its revisions, version and lease.
type lostKey struct {
	key []byte
	version
}

// placeholder returns a record that stands in for the lost one. It has lostValue as its value. A
// lost deletion has no value, so it is restored exactly.
func (l lostKey) placeholder() state.Record {
	kv := mvccwire.KeyValue{Key: l.key}
	if l.exists() {
		kv.Value = []byte(lostValue)
		kv.CreateRevision = l.created
		kv.ModRevision = l.revision
		kv.Version = l.count
		kv.Lease = l.lease
	}
	return state.Record{Revision: l.revision, Sub: l.sub, Deleted: !l.exists(), KV: kv.Append(nil)}
}

// deletePlaceholder returns a command that deletes key if it has lostValue.
func (h *head) deletePlaceholder(key []byte) []byte {
	const targetValue = 3 // etcd's Compare.VALUE
	compare := mvccwire.AppendInt(nil, etcdfield.CompareTarget, targetValue)
	compare = mvccwire.AppendBytes(compare, etcdfield.CompareKey, key)
	compare = mvccwire.AppendBytes(compare, etcdfield.CompareValue, []byte(lostValue))

	deletion := mvccwire.AppendBytes(nil, etcdfield.DeleteRangeRequestKey, key)
	op := mvccwire.AppendBytes(nil, etcdfield.RequestOpRequestDeleteRange, deletion)

	txn := mvccwire.AppendBytes(nil, etcdfield.TxnRequestCompare, compare)
	txn = mvccwire.AppendBytes(txn, etcdfield.TxnRequestSuccess, op)
	if h.link != nil {
		// A keyspace that follows a source refuses ordinary transactions.
		return linkwire.Amend(txn)
	}
	return mvccwire.Request(mvccwire.OpTxn, txn)
}

// Rescue writes the state in a damaged file of a stopped node, as WriteState does for an intact
// one. It fills in the damaged parts from others, the paths of other files of the same keyspace.
// Those files are the donors, and may be damaged too. Rescue writes the state even if parts of it
// are in no file, and describes those parts in the Loss. It takes these steps:
//
//  1. It opens all the files. A file holds a tree, and has up to two commits, which are versions of
//     that tree.
//  2. It patches the newer commit of each file.
//  3. If the files add up to the complete state, it writes that (writeComplete).
//  4. Otherwise it writes what is left, with placeholders (writePartial).
func (f File) Rescue(to io.Writer, others []string) (Loss, error) {
	paths := append([]string{f.Path}, others...)
	files := openSalvageSet(fileOwner{f.cluster, f.Group}, os.O_RDONLY, paths...)
	defer files.close()

	target, err := patchNewerCommits(files, f.Path)
	if err != nil {
		return Loss{}, err
	}
	if target == nil {
		return Loss{}, cmp.Or(offlineError(files.err), os.ErrNotExist)
	}
	// Refuse to go on if the file's state is at another Raft index than the one that f was
	// made for.
	if err := f.checkIndex(target.base.applied); err != nil {
		return Loss{}, err
	}

	// A dry run shows whether the files add up to the complete state.
	if err := target.writeComplete(io.Discard); err == nil {
		return Loss{}, target.writeComplete(to)
	} else if !errors.Is(err, errIncomplete) {
		return Loss{}, err
	}

	// Parts are lost, so write the rest. Also report any read that failed with an I/O error,
	// because it may succeed another time.
	loss, err := target.writePartial(to)
	if errors.Is(files.err, syscall.EIO) {
		loss.Unread = offlineError(files.err)
	}

	for _, commit := range files.all {
		if commit.ReadErr != nil && commit.newerInFile {
			loss.Unread = commit.ReadErr
		}
	}
	return loss, err
}

// patchNewerCommits replaces the damaged tree nodes of each file's newer commit, in memory only,
// with the help of all other commits. The donors are patched too, because more of their data can
// then be read. It returns the repairer of the file at path, or nil if that file has no commit.
func patchNewerCommits(files *salvageSet, path string) (target *repairer, _ error) {
	for _, commit := range files.all {
		if !commit.newerInFile {
			continue
		}
		patcher := &repairer{
			base:   commit,
			donors: []donor{files.without(commit).serve},
			wait:   func(int) error { return nil }, // an offline repair need not be slowed down
		}
		if _, _, err := patcher.patch(nil); err != nil {
			return nil, err
		}
		if commit.path == path {
			target = patcher
		}
	}

	return target, nil
}

// writePartial writes a state of which parts are lost, with placeholders for the lost values. It
// makes two passes: the first finds out what is missing, and the second writes.
func (r *repairer) writePartial(to io.Writer) (Loss, error) {
	// A donor serves fragments, which are the entries in a range of keys. Ignore the fragments that
	// come from a later state than the base's (Ahead). Such a fragment omits the keys that were
	// deleted in between, so those keys could not be reported as lost.
	for i, ask := range r.donors {
		r.donors[i] = func(q fragmentQuery) []fragment {
			return slices.DeleteFunc(ask(q), func(f fragment) bool { return f.Ahead > 0 })
		}
	}
	if err := r.writeState(state.NewWriter(io.Discard, r.base.Head), nil); err != nil {
		return Loss{}, err
	}

	// The dry run above has found the gaps, the ranges that no file has. Describe them, and then
	// really write the state. r.missingBytes returns how many bytes the last pass has not found,
	// which must be the same for both passes.
	missing := r.missingBytes()
	loss, lost, err := r.describeLoss()
	if err != nil {
		return Loss{}, err
	}

	w := state.NewWriter(to, r.base.Head)
	if err := r.writeState(w, lost); err != nil {
		return Loss{}, err
	}
	if r.missingBytes() != missing {
		return Loss{}, errors.New("repeated reads of the files return different data: copy them to a healthy disk")
	}
	return loss, w.Close()
}

// describeLoss describes the data that the last writeState did not find. It also returns the keys
// that need a placeholder, in the order of their positions.
func (r *repairer) describeLoss() (loss Loss, lost []lostKey, err error) {
	addNote := func(format string, args ...any) {
		loss.Notes = append(loss.Notes, fmt.Sprintf(format, args...))
	}
	loss.Share = float64(r.missingBytes()) / float64(max(r.base.size(), 1))
	addNote("%d of %d bytes are damaged in every file", r.missingBytes(), r.base.size())
	// r.base has the counts that the file's header promises, and r has those that writeState has
	// found. They count the leases, the parts of an unfinished message from a source that the
	// keyspace follows, and the bytes of users and roles.
	if n := r.base.leases - r.leases; n > 0 {
		addNote("%d leases are gone, and their keys no longer expire", n)
	}
	if r.parts != r.base.currentLink().Staged.Parts {
		addNote("a part of the next revision from the source is gone, so that revision and the later ones may be missing")
	}
	if r.authBytes != r.base.authBytes {
		addNote("some users or roles are gone")
	}

	// Take the gaps in the table of records out of r.gaps, and empty that list. The scan of the
	// index below then fills it with the gaps of the index.
	gaps := slices.DeleteFunc(r.gaps, func(gap span) bool { return gap.key[0] != tableRecords })
	r.gaps = nil
	if len(gaps) == 0 {
		return loss, nil, nil
	}

	// A gap is a range of the file's own keys. Their first byte names the table, and in a record's
	// key the revision follows. So the end of the last gap gives the last revision that may be
	// missing.
	last := min(readOrdered(gaps[len(gaps)-1].end[1:]), r.base.Revision)
	addNote("changes up to revision %d are missing from the history: compact it before anybody reads or watches it",
		last)

	// The index has the position of each key's latest record. A key is lost if that position lies
	// in a gap.
	err = r.eachInTable(tableKeys, func(indexKey, value []byte) error {
		key, latest := indexKey[1:], readVersion(value)
		if !inGap(gaps, recordKey(nil, latest.position)) {
			return nil
		}
		lost = append(lost, lostKey{key, latest})
		if latest.exists() {
			loss.Keys = append(loss.Keys, key)
			loss.Finish = append(loss.Finish, r.base.deletePlaceholder(key))
		}
		return nil
	})

	// Where the index has gaps too, the lost keys cannot be named.
	for _, gap := range r.gaps {
		end := "the last"
		if gap.end[0] == tableKeys {
			end = fmt.Sprintf("%q", gap.end[1:])
		}
		addNote("the list of the keys from %q to %s is gone too: any of them may be missing, or have an earlier value",
			gap.key[1:], end)
	}

	slices.SortFunc(lost, func(a, b lostKey) int {
		return cmp.Or(cmp.Compare(a.revision, b.revision), cmp.Compare(a.sub, b.sub))
	})
	return loss, lost, err
}

// inGap reports whether key lies in one of gaps, which are sorted and disjoint.
func inGap(gaps []span, key []byte) bool {
	i, found := slices.BinarySearchFunc(gaps, key, func(gap span, key []byte) int {
		return bytes.Compare(gap.key, key)
	})
	return found || (i > 0 && bytes.Compare(key, gaps[i-1].end) < 0)
}
