// Package carry decides which properties of a keyspace or a cluster survive a recovery, a restore
// or a copy. It also writes the notes that tell the operator about those that do not.
//
// Each such way of bringing data back is called a path (property.Path). The tables of package
// property have a rule for each path and property, which says where the property's value comes
// from. Properties are stored in the catalog, or in the "head" of a keyspace's state. The head is
// the part before the keys. It has the quota, the alarms, and the link by which the keyspace may
// follow a source.
//
//	head.go     how a path changes a head
//	values.go   properties as texts, and the notes on those that a path drops
//	missing.go  what status reports of protections that have not been restored
package carry

import (
	"bytes"
	"io"
	"slices"
	"strings"

	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/property"
	"flotilla/internal/format/state"
)

// Outcome describes the head that the function Head has produced.
type Outcome struct {
	// Notes are sentences for the operator.
	Notes []string
	// LostSource has the URLs of the source to which the saved keyspace was linked, if the path has
	// lost that link. Otherwise it is empty.
	LostSource string
	// Follows says that the resulting keyspace follows a source.
	Follows bool
}

// Peek reads the head of the state in r. It also returns whole, a reader that yields all of r from
// the start, including the bytes that Peek has read. whole is valid even if Peek fails.
func Peek(r io.Reader) (_ state.Head, whole io.Reader, _ error) {
	var seen bytes.Buffer
	saved, err := state.NewReader(io.TeeReader(r, &seen))
	whole = io.MultiReader(&seen, r)
	if err != nil {
		return state.Head{}, whole, err
	}
	return saved.Head(), whole, nil
}

// Head changes h, the head of a saved keyspace, into the head that the keyspace has once it has
// been brought back by path. live is the head of the existing keyspace that is replaced, or nil if
// there is none or it is not known.
//
// Three paths need more than the rules of package property:
//
//   - FromBackup recovers a keyspace that has lost its quorum. It keeps the saved link to a source,
//     but drops the link's work in progress, which belonged to the lost group (Link.Recovered).
//   - WholeCluster makes a new cluster. The original may still run, so the link is kept in a form
//     that cannot change the source (Link.Inherit).
//   - OverLive replaces a keyspace that exists. It keeps that keyspace's fences, which are the
//     alarms that stop its writes because another keyspace has taken over from it.
//
// As its last step, Head calls raise, which raises the revision in h as the caller sees fit. It
// skips that step for a keyspace that follows a source, because such a keyspace must have the
// source's revisions.
func Head(path property.Path, h, live *state.Head, raise func(*state.Head) error) (outcome Outcome, _ error) {
	saved := *h
	oldLink, err := linkwire.Read([]byte(saved.Link))
	if err != nil {
		return outcome, state.ErrInvalid
	}

	// property.Tenant is the table of a keyspace's properties. Its method Carry takes each property
	// from saved or from live, as the rules of path say. If live is nil, it leaves the fields that
	// would come from live as they are. So clear the link first, or the saved link would stand in
	// for the unknown live one.
	h.Link = ""
	property.Tenant.Carry(path, h, &saved, live)
	switch {
	case path == property.FromBackup:
		// These three cases are explained in the function's comment.
		h.Link = string(oldLink.Recovered().Append(nil))
	case path == property.WholeCluster:
		h.Link = string(oldLink.Inherit().Append(nil))
	case path == property.OverLive && live != nil:
		h.Alarms = withFences(saved.Alarms, live.Alarms)
	}

	newLink, err := linkwire.Read([]byte(h.Link))
	if err != nil {
		return outcome, err
	}

	outcome.Follows = newLink.Follows()
	outcome.Notes = linkNotes(path, oldLink, newLink)
	// While a keyspace follows a source, a new lease has a placeholder TTL until the link has
	// fetched the real one. If the link ends here, the placeholder stays, so warn about it. Stamp
	// counts the grants and renewals of leases, so it is 0 if there never was a lease.
	hadLeases := saved.Stamp > 0
	stopsFollowing := oldLink.Follows() && !newLink.Follows()
	if hadLeases && stopsFollowing {
		outcome.Notes = append(outcome.Notes, "the original was following a source: "+
			linkwire.LeaseWarning("a lease that was granted there in the last seconds"))
	}

	// Report a link that was lost, unless it was dropped on purpose. The path Copy is not meant to
	// keep a link. And if live is known, the new link comes from there, so somebody has ended the
	// saved link.
	linkIsGone := oldLink.State != linkwire.None && newLink.State == linkwire.None
	onPurpose := path == property.Copy || live != nil
	if linkIsGone && !onPurpose {
		outcome.LostSource = strings.Join(oldLink.Endpoints, ",")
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

// MarkInherited sets Link.Inherited in a head that the path WholeCluster has made, if its keyspace
// follows a source. That needs upgrade level 8.
func MarkInherited(h *state.Head) error {
	l, err := linkwire.Read([]byte(h.Link))
	if err == nil && l.Follows() {
		l.Inherited = true
		h.Link = string(l.Append(nil))
	}
	return err
}

// withFences returns the saved alarms plus each live alarm that is a fence. A fence stops writes
// after a switch to another keyspace. The fences come first, so that they survive when the list is
// cut to state.MaxAlarms.
func withFences(saved, live []state.Alarm) (all []state.Alarm) {
	for _, a := range live {
		if a.IsFence() && !slices.Contains(saved, a) {
			all = append(all, a)
		}
	}
	all = append(all, saved...)
	return all[:min(len(all), state.MaxAlarms)]
}

// linkNotes returns notes that tell the operator how the keyspace's new link differs from the
// saved link.
func linkNotes(path property.Path, oldLink, newLink linkwire.Link) (notes []string) {
	switch {
	case oldLink.State == linkwire.None:
		// The original had no link, so there is nothing to tell.
	case newLink.State == linkwire.None:
		notes = append(notes, "the original was linked to a source; this keyspace is not, and takes writes of its own")
	case newLink.State == linkwire.Diverged:
		notes = append(notes, "the keyspace does not serve, because its link has diverged: "+newLink.Reason)
	case newLink.Follows() && path == property.WholeCluster:
		notes = append(notes, "the keyspace keeps following its source, with the source's revisions; "+
			"this may be a drill, so `keyspace switch` needs --source-lost, and will not fence that source")
	case newLink.Follows():
		notes = append(notes, "the keyspace keeps following its source, with the source's revisions")
	}
	if oldLink.Forward && newLink.Follows() && !newLink.Forward {
		notes = append(notes, "the keyspace no longer forwards writes to its source: `flotilla keyspace follow NAME --forward` turns that on again")
	}
	return notes
}

// revertedNotes returns a note that names the properties which the path has set back from their
// live values to the saved ones. It leaves out the properties that flotilla maintains and no
// operator sets (Bookkeeping).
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
