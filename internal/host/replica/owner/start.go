package owner

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"flotilla/catalog"
)

// A clone and its original part at a start, after which each has starts that the other lacks. So
// the data directory lists its starts in ProofFile, and each folder has a mark of the last one that
// has used it. A folder that has gone back to an image still names a known start.
//
// A data directory that has gone back to an image without its folders cannot tell them from a
// clone's, and refuses them too. The keyspaces need no refusal, since each of their files names the
// start that has written it.

const (
	startPrefix = "start-"
	// maxStarts is how many starts a data directory remembers.
	maxStarts = 1000
)

// Start identifies one start of a node, among those of all its clones too.
type Start string

// NewStart returns a random Start.
func NewStart() Start { return Start(startPrefix + rand.Text()) }

func isStart(name string) bool { return strings.HasPrefix(name, startPrefix) }

// Mark durably names s as the last start that has used folder. StoreProof must have recorded s.
func (s Start) Mark(folder string) error {
	if err := addMark(folder, string(s)); err != nil {
		return err
	}
	return removeMarks(folder, func(name string) bool { return !isStart(name) || name == string(s) })
}

// KnownStarts returns the starts that dir has recorded for self, oldest first.
func KnownStarts(dir string, self catalog.Identity) []string {
	text, _ := os.ReadFile(filepath.Join(dir, ProofFile))
	words := strings.Fields(string(text))
	if len(words) < 2 || words[0] != nameOf(self) {
		return nil
	}
	return slices.DeleteFunc(words[2:], func(word string) bool { return !isStart(word) })
}

// hasUnknownStart reports whether the marks of a folder name a start that dir has not had. A data
// directory without a record of its starts, such as one that was moved back from aside, takes any.
func hasUnknownStart(marks []string, dir string, self catalog.Identity) bool {
	known := KnownStarts(dir, self)
	isUnknown := func(name string) bool { return isStart(name) && !slices.Contains(known, name) }
	return len(known) > 0 && slices.ContainsFunc(marks, isUnknown)
}
