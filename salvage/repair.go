package salvage

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"

	"flotilla"
)

// This file repairs damaged states during a salvage.
//
// A salvage puts each group's state together from the data directories of stopped nodes. The recipe
// for one group is a history (h): a base, which is a saved state, and the log entries to apply to
// it. The methods whose names begin with "startAt" try to set that base. A diskState is one
// candidate for it: a file in which a state machine keeps its own state.
//
// If such a file is damaged, its Rescue function fills the gaps from the group's files in the other
// directories. Where those are damaged too, the result is partial, and a Loss says what it lacks. A
// partial state is the last resort, if no complete one reaches as far.

// maxLostShare decides between a newer state that is partial and an older one that is complete. The
// newer state is used unless it lacks more than this share of its data.
const maxLostShare = 0.5

// Loss describes the data that Kept.Rescue could not find in any directory. It is zero if the state
// is complete.
type Loss struct {
	// Keys are the keys that the state lacks.
	Keys [][]byte
	// Notes say in words what is missing. There is at least one, unless the state is complete.
	Notes []string
	// Share is the part of the state that is missing, from 0 to 1.
	Share float64
	// Finish has commands that are to be applied after the rest of the log. They clean up after the
	// rescue, for example by deleting the placeholders that stand in for lost values.
	Finish [][]byte
	// Unread is the error with which the disk has failed a read, if it has. Another attempt may
	// then recover more.
	Unread error
}

// tryRescue makes a trial run of rescuing a damaged state, with the help of the group's other
// states. The trial only counts the rescued bytes, so that the candidates can be compared before
// anything is written. tryRescue returns a copy of state that has the size and the loss of the
// result, and whose Write repeats the rescue.
func (j *job) tryRescue(ctx context.Context, state diskState) (_ diskState, err error) {
	var others []string
	for _, other := range j.diskStates[state.Group] {
		if other.Path != state.Path {
			others = append(others, other.Path)
		}
	}

	// state.size is a writer that only counts. Try again if the disk has failed a read.
	readErr := retryRead(ctx, func() error {
		state.size = 0
		state.loss, err = state.Rescue(&state.size, others)
		return cmp.Or(err, state.loss.Unread)
	})
	if err == nil && readErr != nil {
		j.addNote("group %d: another attempt may find more of %s: %v",
			state.Group, state.Path, j.flagUnreadable(readErr))
	}

	state.Write = func(w io.Writer) error {
		loss, err := state.Rescue(w, others)

		// The caller has accepted only the loss that the trial has shown.
		if err == nil && !slices.Equal(loss.Notes, state.loss.Notes) {
			return errors.New("repeated reads of the files return different data: copy them to a healthy disk")
		}
		return err
	}
	return state, err
}

// startAtRepaired tries to repair the damaged states that are more recent than the present base of
// h. The newest one that can be repaired completely becomes the base, and startAtRepaired reports
// whether there is one. The newest that can be repaired only in part is saved in h.partial, for
// startAtPartial.
func (j *job) startAtRepaired(ctx context.Context, h *history) bool {
	for _, state := range j.diskStates[h.group] {
		if state.Rescue == nil || !j.isBetterBase(h, &state) {
			continue
		}
		switch state, err := j.tryRescue(ctx, state); {
		case err != nil:
			j.addNote("group %d: %s cannot be repaired: %v", h.group, state.Path, j.flagUnreadable(err))
		case len(state.loss.Notes) == 0:
			j.addNote("group %d: the damage in %s is repaired, and nothing is lost", h.group, state.Path)
			j.startAt(h, state)
			return true
		case h.partial == nil || (state.Index == h.partial.Index && state.loss.Share < h.partial.loss.Share):
			// The states are sorted newest first. Among those at the same index, keep the one that
			// lacks least.
			h.partial = &state
		}
	}
	return false
}

// startAtPartial makes h.partial, a state that lacks some data, the base of h, if no complete
// source reaches as far. It reports whether it has done so.
func (j *job) startAtPartial(h *history) bool {
	state := h.partial
	if state == nil || !j.isBetterBase(h, state) {
		return false
	}
	hasOlderState := h.index > 0
	if state.loss.Share >= 1 || (hasOlderState && state.loss.Share > maxLostShare) {
		return false
	}
	if tail := h.bestTail(); tail != nil && !j.cfg.CommittedOnly {
		// The tail is the uncommitted end of the best log that continues h. If it contains the
		// entry at which the partial state ends, then applying it gives the same state without a
		// loss. The partial state is then not needed.
		if term, known := tail.term(state.Index); known && term == state.Term {
			return false
		}
	}

	j.startAt(h, *state)
	for _, note := range state.loss.Notes {
		j.addNote("group %d: %s", h.group, note)
	}

	for _, key := range state.loss.Keys {
		j.addNote("group %d: the key %q is gone, unless an entry after %d writes it again", h.group, key, state.Index)
	}
	j.addNote("group %d: an entry after %d that depends on what is gone may now have a different result, and so affect other keys",
		h.group, state.Index)
	return true
}

// cleanUpAfterRescue applies the clean-up commands of a rescued base (Loss.Finish) to machine,
// which has already applied all entries of h.
func (h *history) cleanUpAfterRescue(machine flotilla.StateMachine) error {
	if h.diskState == nil {
		return nil
	}
	for i, command := range h.diskState.loss.Finish {
		_, err := machine.Apply([]flotilla.Command{{
			Index: h.index + 1 + flotilla.Index(i),
			Term:  h.term,
			Data:  command,
		}})
		if err != nil {
			return err
		}
	}
	return nil
}
