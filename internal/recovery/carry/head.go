// Package carry decides which properties of a keyspace or a cluster survive a recovery, a restore
// or a copy, and writes the notes that tell the operator about the others.
//
// Each such way of bringing data back is a property.Path, and the tables of package property have a
// rule for each path and property. Properties are stored in the catalog, or in the "head" of a
// keyspace's state: the part before the keys, with the quota, the alarms and the link to a source.
//
//	head.go     what a path does to a head
//	values.go   properties as texts, and the notes on those that a path drops
//	missing.go  what status says of protections that are not back
package carry

import (
	"bytes"
	"io"
	"slices"
	"strings"

	"flotilla/internal/format/property"
	"flotilla/internal/link/linkwire"
	"flotilla/mvcc/state"
)

// Outcome says what a path has done to a head.
type Outcome struct {
	// Notes are sentences for the operator.
	Notes []string
	// LostSource has the URLs of a source to which the tenant was linked, and no longer is.
	LostSource string
	// Follows says that the result follows a source.
	Follows bool
}

// Peek returns the head of the state in r, and a reader of all of r. That reader is valid after an
// error too.
func Peek(r io.Reader) (_ state.Head, whole io.Reader, _ error) {
	var seen bytes.Buffer
	saved, err := state.NewReader(io.TeeReader(r, &seen))
	whole = io.MultiReader(&seen, r)
	if err != nil {
		return state.Head{}, whole, err
	}
	return saved.Head(), whole, nil
}

// Head turns a saved head into the one that a path gives the keyspace. live is the head of the
// keyspace that is replaced, or nil if that is not known. raise sets the revision. It is not called
// for a keyspace that follows a source, whose revisions are the source's.
func Head(path property.Path, h, live *state.Head, raise func(*state.Head) error) (outcome Outcome, _ error) {
	saved := *h
	was, err := linkwire.Read([]byte(saved.Link))
	if err != nil {
		return outcome, state.ErrInvalid
	}

	h.Link = "" // The saved link must not stand in for a live link that is unknown.
	property.Tenant.Carry(path, h, &saved, live)
	switch {
	case path == property.FromBackup:
		h.Link = string(was.Recovered().Append(nil))
	case path == property.WholeCluster:
		h.Link = string(was.Inherit().Append(nil))
	case path == property.OverLive && live != nil:
		h.Alarms = withFences(saved.Alarms, live.Alarms)
	}

	now, err := linkwire.Read([]byte(h.Link))
	if err != nil {
		return outcome, err
	}

	outcome.Follows, outcome.Notes = now.Follows(), linkNotes(path, was, now)
	// Only a running link replaces a lease's placeholder TTL by the real one.
	if hadLeases := saved.Stamp > 0; hadLeases && was.Follows() && !now.Follows() {
		outcome.Notes = append(outcome.Notes, "the original was following a source: "+
			linkwire.LeaseWarning("a lease that was granted there in the last seconds"))
	}

	// A live keyspace without a link has ended the saved one on purpose.
	if was.State != linkwire.None && now.State == linkwire.None && path != property.Copy && live == nil {
		outcome.LostSource = strings.Join(was.Endpoints, ",")
	}
	if h.Fenced() {
		outcome.Notes = append(outcome.Notes, "the keyspace is fenced by the alarm CORRUPT of a switch, and takes no writes: "+
			"run `etcdctl alarm disarm` only if the keyspace that has taken over from it is given up")
	}
	if live != nil {
		outcome.Notes = append(outcome.Notes, revertedNotes(path, h, live)...)
	}
	if outcome.Follows {
		return outcome, nil
	}
	return outcome, raise(h)
}

// withFences returns the saved alarms plus each live alarm that is a fence, which stops writes
// after a switch to another keyspace. If there are too many alarms, the fences are kept.
func withFences(saved, live []state.Alarm) (all []state.Alarm) {
	for _, a := range live {
		if a.IsFence() && !slices.Contains(saved, a) {
			all = append(all, a)
		}
	}
	all = append(all, saved...)
	return all[:min(len(all), state.MaxAlarms)]
}

// linkNotes tells the operator how the keyspace's link differs from the saved link was.
func linkNotes(path property.Path, was, now linkwire.Link) (notes []string) {
	switch {
	case was.State == linkwire.None:
	case now.State == linkwire.None:
		notes = append(notes, "the original was linked to a source; this keyspace is not, and takes writes of its own")
	case now.State == linkwire.Diverged:
		notes = append(notes, "the keyspace does not serve, because its link has diverged: "+now.Reason)
	case now.Follows() && path == property.WholeCluster:
		notes = append(notes, "the keyspace goes on following its source, with the source's revisions; "+
			"this may be a drill, so `keyspace switch --source-lost` will not fence that source")
	case now.Follows():
		notes = append(notes, "the keyspace goes on following its source, with the source's revisions")
	}
	if was.Forward && now.Follows() && !now.Forward {
		notes = append(notes, "the keyspace no longer forwards writes to its source: `flotilla keyspace follow NAME --forward` turns that on again")
	}
	return notes
}

// revertedNotes names the properties that a path has set back to the saved ones.
func revertedNotes(path property.Path, h, live *state.Head) []string {
	var reverted property.Table
	for _, p := range property.Tenant {
		if p.Rules[path] == property.Saved && !p.Bookkeeping && headValue(p, h) != headValue(p, live) {
			reverted = append(reverted, p)
		}
	}
	if len(reverted) == 0 {
		return nil
	}
	return []string{"now as saved, and no longer as in the keyspace that was replaced: " + reverted.Names()}
}
