package mutant

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"
)

// switchWord stands in a faulty text for "this fault is active".
const switchWord = "FAULT"

var packageClause = regexp.MustCompile(`(?m)^package \w+`)

// Plant returns the patched text of each file of module that the faults edit, by path. The error
// names every edit that does not fit.
func Plant(module fs.FS, faults []Mutant) (map[string]string, error) {
	patched := map[string]string{}
	var errs []error
	for _, m := range faults {
		for _, e := range m.Edits {
			if err := e.apply(module, patched, m.Name); err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", m.Name, err))
			}
		}
	}
	return patched, errors.Join(errs...)
}

// apply makes the edit in the patched copy of its file.
func (e Edit) apply(module fs.FS, patched map[string]string, name Name) error {
	source, err := fs.ReadFile(module, e.File)
	if err != nil {
		return err
	}
	if n := strings.Count(string(source), e.Clean); n != 1 {
		return fmt.Errorf("%s holds %q %d times, want once", e.File, e.Clean, n)
	}

	text, begun := patched[e.File]
	if !begun {
		text = packageClause.ReplaceAllString(
			string(source), `$0; import mutant "flotilla/internal/testutil/mutant/active"`,
		)
	}
	if strings.Count(text, e.Clean) != 1 {
		return fmt.Errorf("an earlier row changes or repeats %q in %s: choose another clean text", e.Clean, e.File)
	}
	faulty := strings.ReplaceAll(e.Faulty, switchWord, fmt.Sprintf("mutant.Is(%q)", name))
	patched[e.File] = strings.Replace(text, e.Clean, faulty, 1)
	return nil
}
