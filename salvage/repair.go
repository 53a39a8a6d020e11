package salvage

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"

	"flotilla"
)

// maxLostShare is how much of a state may be missing for it to be preferred to an older one that
// is whole.
const maxLostShare = 0.5

// Loss is what Kept.Rescue has found in no directory. It is zero if the state is whole.
type Loss struct {
	// Keys are those that the state lacks.
	Keys [][]byte
	// Notes say in words what is missing. There is one at least, unless the state is whole.
	Notes []string
	// Share is the part of the state that is missing, from 0 to 1.
	Share float64
	// Finish has commands that are to be applied after the rest of the log.
	Finish [][]byte
	// Unread is a read that the disk has failed. Another attempt may then find more.
	Unread error
}

// repair returns k as it is with the help of the group's other states.
func (j *job) repair(ctx context.Context, k diskState) (_ diskState, err error) {
	var others []string
	for _, other := range j.diskStates[k.Group] {
		if other.Path != k.Path {
			others = append(others, other.Path)
		}
	}

	readErr := retryRead(ctx, func() error {
		k.size = 0
		k.loss, err = k.Rescue(&k.size, others)
		return cmp.Or(err, k.loss.Unread)
	})
	if err == nil && readErr != nil {
		j.addNote("group %d: another attempt may find more of %s: %v", k.Group, k.Path, j.explain(readErr))
	}

	k.Write = func(w io.Writer) error {
		loss, err := k.Rescue(w, others)
		// the caller has accepted only the first
		if err == nil && !slices.Equal(loss.Notes, k.loss.Notes) {
			return errors.New("the files read differently from one time to the next: copy them to a healthy disk")
		}
		return err
	}
	return k, err
}

// startAtRepaired is startAtDiskState for the states that are damaged. It takes the newest that the
// others make whole. It keeps the newest that they do not for startAtPartial.
func (j *job) startAtRepaired(ctx context.Context, h *history) bool {
	for _, k := range j.diskStates[h.group] {
		if k.Rescue == nil || !j.leadsFurther(h, &k) {
			continue
		}
		switch k, err := j.repair(ctx, k); {
		case err != nil:
			j.addNote("group %d: %s cannot be repaired: %v", h.group, k.Path, j.explain(err))
		case len(k.loss.Notes) == 0:
			j.addNote("group %d: the damage in %s is repaired, and nothing is lost", h.group, k.Path)
			j.startAt(h, k)
			return true
		case h.partial == nil || k.Index == h.partial.Index && k.loss.Share < h.partial.loss.Share:
			h.partial = &k
		}
	}
	return false
}

// startAtPartial makes a state the base that lacks some keys, if nothing whole leads as far.
func (j *job) startAtPartial(h *history) bool {
	k := h.partial
	if k == nil || !j.leadsFurther(h, k) || k.loss.Share >= 1 || h.index > 0 && k.loss.Share > maxLostShare {
		return false
	}
	if tail := h.bestTail(); tail != nil && !j.cfg.CommittedOnly {
		// it has all entries that made the state
		if term, known := tail.term(k.Index); known && term == k.Term {
			return false
		}
	}

	j.startAt(h, *k)
	for _, note := range k.loss.Notes {
		j.addNote("group %d: %s", h.group, note)
	}

	for _, key := range k.loss.Keys {
		j.addNote("group %d: the key %q is gone, unless an entry after %d writes it again", h.group, key, k.Index)
	}
	j.addNote("group %d: an entry after %d that depends on what is gone may now have a different result, and so affect other keys",
		h.group, k.Index)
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
