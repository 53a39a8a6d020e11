package purge

import (
	"fmt"
	"slices"
	"strings"
)

// remnant is data, or possible data, that keeps a purge from being complete.
type remnant struct {
	// places name where the data is or may be, each in a few words.
	places []string
	// advice is a full sentence that says where the data is, and how to remove it.
	advice string
	// isSeen is set if the search has found the data. Otherwise the places cannot be checked, and
	// the operator may vouch for them.
	isSeen bool
}

// Remnants is the result of the search that follows a purge.
type Remnants struct {
	all []remnant
	// remarks are further notes, which do not make the purge incomplete.
	remarks []string
}

func (r *Remnants) addSeen(advice string, places ...string) {
	r.all = append(r.all, remnant{places: places, advice: advice, isSeen: true})
}

func (r *Remnants) addUnchecked(advice string, places ...string) {
	r.all = append(r.all, remnant{places: places, advice: advice})
}

// Notes returns the sentences for the operator.
func (r *Remnants) Notes() (notes []string) {
	for _, left := range r.all {
		notes = append(notes, left.advice)
	}
	return append(notes, r.remarks...)
}

// Consent says which remnants the operator accepts.
type Consent struct {
	// Unchecked vouches that the places that cannot be checked do not hold the data.
	Unchecked bool
}

// Check returns an *IncompleteError unless the purge is complete. done says what it has removed.
func (r *Remnants) Check(done string, accepted Consent) error {
	e := &IncompleteError{Done: done}
	for _, left := range r.all {
		if left.isSeen {
			e.Seen = append(e.Seen, left.places...)
		} else if !accepted.Unchecked {
			e.Unchecked = append(e.Unchecked, left.places...)
		}
	}
	if len(e.Seen) == 0 && len(e.Unchecked) == 0 {
		return nil
	}
	return e
}

// IncompleteError means that purged data remains elsewhere, or may remain.
type IncompleteError struct {
	// Done says what the purge has removed.
	Done string
	// Seen are the places that hold the data. Unchecked may hold it, and cannot be checked.
	Seen, Unchecked []string
}

// Error names the places.
func (e *IncompleteError) Error() string {
	if len(e.Seen) == 0 {
		return fmt.Sprintf("the purge may not be complete: %s, but the data may also be in %s",
			e.Done, listPlaces(e.Unchecked))
	}
	text := fmt.Sprintf("the purge is not complete: %s, but the data is also in %s", e.Done, listPlaces(e.Seen))
	if len(e.Unchecked) > 0 {
		text += ", and may be in " + listPlaces(e.Unchecked)
	}
	return text
}

// maxNamedPlaces bounds the names in an error, for a template with many copies.
const maxNamedPlaces = 10

func listPlaces(places []string) string {
	places = slices.Compact(slices.Sorted(slices.Values(places)))
	if more := len(places) - maxNamedPlaces; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(places[:maxNamedPlaces], ", "), more)
	}
	return strings.Join(places, ", ")
}
