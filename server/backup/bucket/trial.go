package bucket

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// trialPrefix begins the name of a Trial's folder.
const trialPrefix = ".trial-"

// Trial is a scratch folder in a directory that is not prepared. It is a bucket by itself, in which
// the nodes can show that they share the directory.
//
// A bare mount point looks just like a new location. Prepared even for a moment, it would take the
// uploads of a running backup. A Trial leaves the directory unprepared, and empty to its readers,
// also if the process dies before End. It is exported for flotilla's own packages.
type Trial struct {
	// URL is the folder's path.
	URL string
	// created has the directories above the folder that were missing, innermost first.
	created []string
}

// BeginTrial returns a Trial in b, or nil if b takes objects already.
func BeginTrial(b Bucket) (*Trial, error) {
	d, isDirectory := b.(directory)
	if !isDirectory {
		return nil, nil
	}
	if _, err := os.Stat(d.path(partialFolder)); !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	t := &Trial{URL: d.path(trialPrefix + rand.Text())}
	for path := d.root; isAbsent(path); path = filepath.Dir(path) {
		t.created = append(t.created, path)
	}
	if err := Prepare(directory{root: t.URL}); err != nil {
		t.End()
		return nil, err
	}
	return t, nil
}

// End removes the folder, and the directories that were made for it unless they are in use by now.
func (t *Trial) End() {
	_ = os.RemoveAll(t.URL) // No reader sees what is left.
	for _, path := range t.created {
		_ = os.Remove(path) // This fails unless the directory is empty.
	}
}

func isAbsent(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist)
}
