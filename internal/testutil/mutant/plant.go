package mutant

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"
)

// switchWord is the placeholder in Edit.Faulty for the condition "this fault is active". For a
// fault named x, the text `FAULT || ok` becomes `mutant.Is("x") || ok`.
const switchWord = "FAULT"

var packageClause = regexp.MustCompile(`(?m)^package \w+`)

// Plant puts deliberate bugs (faults) into copies of the module's source files, for mutation
// testing. It returns the text of each edited file, by path, and writes nothing. Each fault is
// behind a run-time switch, so one build can hold them all. The error names every edit that could
// not be made.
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

// apply replaces e.Clean, the original code, by e.Faulty in patched[e.File]. name is the fault that
// the edit belongs to. e.Clean must occur exactly once, both in the original file and after the
// edits that were made before this one.
func (e Edit) apply(module fs.FS, patched map[string]string, name Name) error {
	source, err := fs.ReadFile(module, e.File)
	if err != nil {
		return err
	}
	if n := strings.Count(string(source), e.Clean); n != 1 {
		return fmt.Errorf("%s holds %q %d times, want once", e.File, e.Clean, n)
	}

	text, begun := patched[e.File]
	// The first edit of a file also imports the package with the switch. The import goes on the
	// line of the package clause ($0), so it shifts no line numbers.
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
