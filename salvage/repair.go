package salvage

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"

	"flotilla"
)

// maxLostShare decides between a newer state that lacks some data and an older one that is
// complete. The newer state is used unless it lacks more than this share.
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
	// Unread is the error of a read that the disk failed, if there was one. Another attempt may
	// then recover more.
	Unread error
}

// repair rescues a damaged state on trial, with the help of the group's other states. It returns a
// copy of state that has the size and the loss of the result, and whose Write repeats the rescue.
//
// A salvage puts each group's state together from the data directories of stopped nodes. The recipe
// is a history: a base, which is a saved state, and the log entries to apply to it. The "startAt"
// methods try to set that base. A diskState is one candidate: a file in which a machine keeps its
// own state. This file deals with damaged ones. The trial only counts the rescued bytes, so that
// the candidates can be compared before anything is written.
func (j *job) repair(ctx context.Context, state diskState) (_ diskState, err error) {
	var others []string
	for _, other := range j.diskStates[state.Group] {
		if other.Path != state.Path {
			others = append(others, other.Path)
		}
	}

	readErr := retryRead(ctx, func() error {
		state.size = 0
		state.loss, err = state.Rescue(&state.size, others)
		return cmp.Or(err, state.loss.Unread)
	})
	if err == nil && readErr != nil {
		j.addNote("group %d: another attempt may find more of %s: %v", state.Group, state.Path, j.explain(readErr))
	}

	state.Write = func(w io.Writer) error {
		loss, err := state.Rescue(w, others)

		// The caller has accepted only the loss that the trial has shown.
		if err == nil && !slices.Equal(loss.Notes, state.loss.Notes) {
			return errors.New("the files read differently from one time to the next: copy them to a healthy disk")
		}
		return err
	}
	return state, err
}

// startAtRepaired is startAtDiskState for damaged states. It considers those that lead further than
// the present base of h. It makes the newest one that can be repaired completely the base, and
// reports whether there is one. It saves the newest that can be repaired only in part in h.partial,
// for startAtPartial.
func (j *job) startAtRepaired(ctx context.Context, h *history) bool {
	for _, state := range j.diskStates[h.group] {
		if state.Rescue == nil || !j.leadsFurther(h, &state) {
			continue
		}
		switch state, err := j.repair(ctx, state); {
		case err != nil:
			j.addNote("group %d: %s cannot be repaired: %v", h.group, state.Path, j.explain(err))
		case len(state.loss.Notes) == 0:
			j.addNote("group %d: the damage in %s is repaired, and nothing is lost", h.group, state.Path)
			j.startAt(h, state)
			return true
		case h.partial == nil || state.Index == h.partial.Index && state.loss.Share < h.partial.loss.Share:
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
	if state == nil || !j.leadsFurther(h, state) {
		return false
	}
	hasOlderState := h.index > 0
	if state.loss.Share >= 1 || hasOlderState && state.loss.Share > maxLostShare {
		return false
	}
	if tail := h.bestTail(); tail != nil && !j.cfg.CommittedOnly {
		// The tail is the uncommitted end of the best log that continues h. Here it reaches the
		// entry at which the partial state ends. Applying it therefore gives the same state without
		// a loss.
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

// finish applies Loss.Finish to a machine that is at the end of h.
func (h *history) finish(machine flotilla.StateMachine) error {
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
