package backup

import (
	"fmt"
	"slices"
	"strings"

	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/internal/util/textutil"
)

// remnant is something that keeps a purge from being complete.
type remnant struct {
	// places say where the data is or may be, each in a few words.
	places []string
	// advice is a sentence that says so in full, and what ends it.
	advice string
	// isSeen says that flotilla has found the data there. Otherwise it cannot check the places, and
	// the operator may vouch for them.
	isSeen bool
}

// remnants are the result of the search that follows a purge.
type remnants struct {
	all []remnant
	// remarks do not keep the purge from being complete.
	remarks []string
}

func (r *remnants) addSeen(advice string, places ...string) {
	r.all = append(r.all, remnant{places: places, advice: advice, isSeen: true})
}

func (r *remnants) addUnchecked(advice string, places ...string) {
	r.all = append(r.all, remnant{places: places, advice: advice})
}

// describe returns the sentences for the operator.
func (r *remnants) describe() (notes []string) {
	for _, left := range r.all {
		notes = append(notes, left.advice)
	}
	return append(notes, r.remarks...)
}

// verdict returns the error of a purge that has left something behind, or nil. done says what the
// purge has removed, and again is the command that repeats it.
func (r *remnants) verdict(done string, again textutil.Command, acceptsUnchecked bool) error {
	var seen, unchecked []string
	for _, left := range r.all {
		if left.isSeen {
			seen = append(seen, left.places...)
		} else if !acceptsUnchecked {
			unchecked = append(unchecked, left.places...)
		}
	}

	var cause error
	switch {
	case len(seen) > 0 && len(unchecked) > 0:
		cause = fmt.Errorf("the purge is not complete: %s, but the data is also in %s, and may be in %s",
			done, listPlaces(seen), listPlaces(unchecked))
	case len(seen) > 0:
		cause = fmt.Errorf("the purge is not complete: %s, but the data is also in %s", done, listPlaces(seen))
	case len(unchecked) > 0:
		cause = fmt.Errorf("the purge may not be complete: %s, but the data may also be in %s",
			done, listPlaces(unchecked))
	default:
		return nil
	}
	hint := fmt.Sprintf("do what the notes above say, and then check with '%s'", again)
	if len(unchecked) > 0 {
		hint += "; add --accept-unchecked once you know that the places which flotilla cannot check do not have the data"
	}
	return exit.Named(exit.Unknown, "purge_incomplete", cause, hint)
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
