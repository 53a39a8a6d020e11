package stage

import (
	"crypto/rand"
	"fmt"
	"regexp"
	"strings"

	"flotilla/raft/wire"
)

// A keyspace that is set aside has a temporary name, which is its real one with a suffix. Those
// names are released output. They prove nothing, because a tenant may choose any of them too.

// longestName is the length of a DNS label.
const longestName = 63

// ReplacedSuffix returns the suffix of the keyspace id once it is replaced or kept.
func ReplacedSuffix(id wire.GroupID) string { return fmt.Sprint("-replaced-", id) }

// DeletedSuffix returns the suffix of the keyspace id while its deletion is under way.
func DeletedSuffix(id wire.GroupID) string { return fmt.Sprint("-deleted-", id) }

// WithSuffix returns name with a suffix. It shortens name as needed for a valid name.
func WithSuffix(name, suffix string) string {
	return strings.TrimRight(name[:min(len(name), longestName-len(suffix))], "-") + suffix
}

// NewSuccessorName returns a temporary name for a keyspace that is built to get name.
func NewSuccessorName(name string) string {
	return WithSuffix(name, "-restoring-"+strings.ToLower(rand.Text()[:6]))
}

var successorSuffix = regexp.MustCompile(`-restoring-[a-z2-7]{6}$`)

// IsSuccessorName reports whether NewSuccessorName can return name.
func IsSuccessorName(name string) bool { return successorSuffix.MatchString(name) }

// MayBeSuccessorOf reports whether NewSuccessorName can return temporary for name.
func MayBeSuccessorOf(temporary, name string) bool {
	suffix := successorSuffix.FindString(temporary)
	return suffix != "" && temporary == WithSuffix(name, suffix)
}

var temporarySuffix = regexp.MustCompile(`-(replaced|deleted)-[0-9]+$`)

// MayBeTemporary reports whether a keyspace that is set aside can have this name.
func MayBeTemporary(name string) bool {
	return temporarySuffix.MatchString(name) || IsSuccessorName(name)
}

// MayBeResumedFrom reports whether a keyspace that has lost name can be called held, as is the copy
// that resumes it.
func MayBeResumedFrom(held, name string) bool {
	suffix := temporarySuffix.FindString(held)
	return suffix != "" && len(suffix) < longestName && held == WithSuffix(name, suffix)
}

// Guess returns the stage that the name of the keyspace id suggests, and the name without its
// suffix. It is only for a caller that does not have the keyspace's row. It cannot
// tell a kept keyspace from a replaced one.
func Guess(name string, id wire.GroupID) (_ Stage, stem string) {
	if stem, found := strings.CutSuffix(name, ReplacedSuffix(id)); found {
		return Replaced, stem
	}
	if stem, found := strings.CutSuffix(name, DeletedSuffix(id)); found {
		return Deleting, stem
	}
	if suffix := successorSuffix.FindString(name); suffix != "" {
		return Building, strings.TrimSuffix(name, suffix)
	}
	return Live, name
}
