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
	"flotilla/internal/link/linkwire"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/state"
)

// Loss is what File.Rescue has found in no file. It is zero if the state is complete.
type Loss struct {
	// Keys existed, and their values are gone. They are sorted. The state has a placeholder for
	// each, with the right revisions, version and lease, so that later commands end as they did
	// unless they compare its value.
	Keys [][]byte
	// Notes describe what is missing. There is one at least, unless the state is complete.
	Notes []string
	// Share is the part of the state's size that is missing, from 0 to 1.
	Share float64
	// Finish has commands that are to be applied after the rest of the log. They delete the
	// placeholders that are left.
	Finish [][]byte
	// Unread is a read that the disk has failed. Another attempt may then find more.
	Unread error
}

// lostValue is the value of a placeholder.
const lostValue = "flotilla: this value was lost"

// lostKey is a key whose last change no file has.
type lostKey struct {
	key []byte
	version
}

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
	compare := mvccwire.AppendBytes(
		mvccwire.AppendInt(nil, etcdfield.CompareTarget, targetValue), etcdfield.CompareKey, key,
	)
	compare = mvccwire.AppendBytes(compare, etcdfield.CompareValue, []byte(lostValue))
	op := mvccwire.AppendBytes(
		nil,
		etcdfield.RequestOpRequestDeleteRange,
		mvccwire.AppendBytes(nil, etcdfield.DeleteRangeRequestKey, key),
	)
	txn := mvccwire.AppendBytes(nil, etcdfield.TxnRequestCompare, compare)
	txn = mvccwire.AppendBytes(txn, etcdfield.TxnRequestSuccess, op)
	if h.link != nil {
		return linkwire.Amend(txn)
	}
	return mvccwire.Request(mvccwire.OpTxn, txn)
}

// Rescue is WriteState for a damaged file. It takes what that lacks from the keyspace's files at
// the paths others, which may be damaged too, as a running replica does from its peers. It writes
// the state even if parts are missing, and says which.
func (f File) Rescue(to io.Writer, others []string) (Loss, error) {
	h := openSalvageSet(fileOwner{f.cluster, f.Group}, os.O_RDONLY, append([]string{f.Path}, others...)...)
	defer h.close()
	var m *repairer
	for _, r := range h.all {
		if !r.newest {
			continue
		}
		rest := salvageSet{
			all: slices.DeleteFunc(slices.Clone(h.all), func(other *salvagedCommit) bool {
				return other == r
			}),
		}
		each := &repairer{
			base:   r,
			donors: []donor{rest.serve},
			wait:   func(int) error { return nil },
		}
		if _, _, err := each.patch(nil); err != nil {
			return Loss{}, err
		}
		if r.path == f.Path {
			m = each
		}
	}

	if m == nil {
		return Loss{}, cmp.Or(offlineError(h.err), os.ErrNotExist)
	}
	if err := f.checkIndex(m.base.applied); err != nil {
		return Loss{}, err
	}
	if err := m.writeComplete(io.Discard); err == nil {
		return Loss{}, m.writeComplete(to)
	} else if !errors.Is(err, errIncomplete) {
		return Loss{}, err
	}

	loss, err := m.writePartial(to)
	if errors.Is(h.err, syscall.EIO) {
		loss.Unread = offlineError(h.err)
	}

	for _, r := range h.all {
		if r.ReadErr != nil && r.newest {
			loss.Unread = r.ReadErr
		}
	}
	return loss, err
}

// writePartial writes a state that is not complete.
func (m *repairer) writePartial(to io.Writer) (Loss, error) {
	// what a later state has removed would be missing without a gap, and so without a name
	for i, ask := range m.donors {
		m.donors[i] = func(q fragmentQuery) []fragment {
			return slices.DeleteFunc(ask(q), func(p fragment) bool { return p.Ahead > 0 })
		}
	}
	if err := m.writeState(state.NewWriter(io.Discard, m.base.Head), nil); err != nil {
		return Loss{}, err
	}

	missing := m.missing()
	loss, lost, err := m.describeLoss()
	if err != nil {
		return Loss{}, err
	}

	w := state.NewWriter(to, m.base.Head)
	if err := m.writeState(w, lost); err != nil {
		return Loss{}, err
	}
	if m.missing() != missing {
		return Loss{}, errors.New("the files read differently from one time to the next: copy them to a healthy disk")
	}
	return loss, w.Close()
}

// describeLoss describes what writeState has not found. The table of latest versions shows which
// keys' records lay in the gaps.
func (m *repairer) describeLoss() (loss Loss, lost []lostKey, err error) {
	addNote := func(format string, args ...any) {
		loss.Notes = append(loss.Notes, fmt.Sprintf(format, args...))
	}
	loss.Share = float64(m.missing()) / float64(max(m.base.size(), 1))
	addNote("%d of %d bytes are intact in no file", m.missing(), m.base.size())
	if n := m.base.leases - m.leases; n > 0 {
		addNote("%d leases are gone, and their keys no longer expire", n)
	}
	if m.parts != m.base.currentLink().Staged.Parts {
		addNote("a part of the next revision from the source is gone, so that revision and the later ones may be missing")
	}
	if m.authBytes != m.base.authBytes {
		addNote("some users or roles are gone")
	}

	gaps := slices.DeleteFunc(m.gaps, func(gap span) bool { return gap.key[0] != tableRecords })
	m.gaps = nil
	if len(gaps) == 0 {
		return loss, nil, nil
	}

	last := min(readOrdered(gaps[len(gaps)-1].end[1:]), m.base.Revision)
	addNote("changes up to revision %d are missing from the history: compact it before anybody reads or watches it",
		last)
	err = m.each(tableKeys, func(key, value []byte) error {
		v := readVersion(value)
		at := recordKey(nil, v.position)
		i, found := slices.BinarySearchFunc(gaps, at, func(gap span, at []byte) int {
			return bytes.Compare(gap.key, at)
		})
		if found || i > 0 && bytes.Compare(at, gaps[i-1].end) < 0 {
			lost = append(lost, lostKey{key[1:], v})
			if v.exists() {
				loss.Keys, loss.Finish = append(loss.Keys, key[1:]), append(
					loss.Finish, m.base.deletePlaceholder(key[1:]),
				)
			}
		}
		return nil
	})
	for _, gap := range m.gaps {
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
