//go:build integration

package crossings

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"flotilla"
)

// ledger is the checker of recoverability: no step of the product, and no advice that is followed,
// may make an acknowledged key unrecoverable. Each key is written once and never changed, so it is
// recoverable as long as any reader finds it at any place of any site (locations_test.go).
//
// The ledger learns of a key from the client that has written it. It gives a key up in two cases
// only: an injected fault has destroyed its last copy (inject), or the operator has chosen to
// delete the last keyspace that had it (release). No seed lasts as long as an announced expiry, so
// none is an excuse here.
type ledger struct {
	// owed has the keys that must be recoverable.
	owed map[string]*owedKey
	locations
	// judged counts for all seeds.
	judged keyTally
}

// owedKey is what the ledger remembers of a key.
type owedKey struct {
	// written and found describe where it was acknowledged, and where a reader has last found it.
	written, found string
	// holders are the keyspaces that had it when any last served it.
	holders []holder
	// deleted are the keyspaces that had it when the operator chose to delete them. A replica that
	// is cut off may serve one for a while longer.
	deleted []holder
}

// holder is a keyspace of one site.
type holder struct {
	site  *crossing
	group flotilla.GroupID
}

func newLedger() ledger {
	return ledger{owed: map[string]*owedKey{}, locations: newLocations(), judged: keyTally{}}
}

// acknowledged enters a key that a client has written to a group.
func (w *crossing) acknowledged(key, keyspace string, group flotilla.GroupID) {
	w.owed[key] = &owedKey{
		written: fmt.Sprintf("%s%s (group %d) in step %d", w.prefix(), keyspace, group, len(w.history)-1),
		found:   "nowhere",
		holders: []holder{{w, group}},
	}
}

// checkRecoverable ends the seed if no reader finds a key that is owed.
func (w *crossing) checkRecoverable() {
	w.t.Helper()
	lost := w.unrecoverable()
	if len(lost) == 0 {
		return
	}
	var lines []string
	for _, key := range lost {
		lines = append(lines, fmt.Sprintf("%s was written to %s, and last found in %s",
			key, w.owed[key].written, w.owed[key].found))
	}
	w.failf("%d acknowledged keys are unrecoverable:\n%s\nthe readers have said:\n%s",
		len(lost), strings.Join(lines, "\n"), strings.Join(w.complaints, "\n"))
}

// inject lets a fault destroy files, and gives up the keys whose last copy it has hit. The product
// gets no time in between, so what it makes of the fault is judged.
func (w *crossing) inject(fault func()) {
	w.t.Helper()
	w.checkRecoverable()
	fault()
	for _, key := range w.unrecoverable() {
		delete(w.owed, key)
		w.judged[givenUpToFault]++
	}
}

// release gives up the keys that only this group had. Call it for a command by which the operator
// names the group's data, and never for one that merely follows advice.
func (w *crossing) release(group flotilla.GroupID) {
	for key, owed := range w.owed {
		if slices.Contains(owed.holders, holder{w, group}) {
			owed.deleted = append(owed.deleted, holder{w, group})
		}
		w.setHolders(key, owed.holders)
	}
}

// setHolders notes which keyspaces have a key, and gives it up if the operator has deleted them
// all.
func (w *crossing) setHolders(key string, holders []holder) {
	owed := w.owed[key]
	owed.holders = filtered(holders, func(h holder) bool { return !slices.Contains(owed.deleted, h) })
	if len(owed.holders) == 0 {
		delete(w.owed, key)
		w.judged[givenUpByCommand]++
	}
}

// unrecoverable returns the owed keys that no reader finds, sorted. It looks at files only for the
// keys that no keyspace serves.
func (w *crossing) unrecoverable() []string {
	missing, served := maps.Clone(w.owed), w.servedKeys()
	for key, owed := range w.owed {
		if holders := served[key]; holders != nil {
			owed.found = fmt.Sprintf("group %d", holders[0].group)
			w.setHolders(key, holders)
			w.judged[inKeyspace]++
			delete(missing, key)
		}
	}

	// A reader that waits lets the nodes run, and they may move a key to a place that was read.
	const looks = 2
	for look := 0; look < looks && len(missing) > 0; look++ {
		w.complaints = nil
		for p := range w.eachLocation {
			for key := range w.keysAt(p) {
				if owed := missing[key]; owed != nil {
					owed.found = p.path
					w.judged[p.kind]++
					delete(missing, key)
				}
			}
			if len(missing) == 0 {
				break
			}
		}
	}
	return slices.Sorted(maps.Keys(missing))
}

// keyTally counts how often a key was judged, by where it was found or why it was given up.
type keyTally map[verdict]int

// verdict is what has become of a key.
type verdict string

const (
	inKeyspace       verdict = "in a keyspace"
	inStoppedNode    verdict = "only in an unused directory"
	inAside          verdict = "only in a folder that was set aside"
	inArchive        verdict = "only in a saved file"
	inBackup         verdict = "only in a backup"
	inRunningNode    verdict = "only in a running node's files"
	givenUpToFault   verdict = "given up to a fault"
	givenUpByCommand verdict = "given up by a command"
)

// report logs the counts, and fails a run in which one of the verdicts due was never given.
func (c keyTally) report(t *testing.T, due ...verdict) {
	t.Log("keys judged:", c)
	for _, v := range due {
		if c[v] == 0 && !t.Failed() {
			t.Errorf("no key was judged to be %s", v)
		}
	}
}
