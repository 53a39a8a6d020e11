package declared

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"flotilla/internal/util/textutil"
)

// extensions are the file name extensions that Load reads in a directory. Other files, such as CA
// certificates, are ignored.
var extensions = []string{".yaml", ".yml", ".json"}

// loader reads files into one description. A description is the YAML or JSON text in which an
// operator declares settings and keyspaces for `flotilla apply`.
//
// The loader finds the files and reads their text. It passes each text to the embedded parser
// (l.read), which merges it into the description. Neither stops at an error. They collect all
// errors in l.mistakes, and l.result returns the description or those errors together.
type loader struct {
	*parser
	stdin io.Reader
	// bytes is the total size of the files that were read so far.
	bytes int
	// seen is the set of files and directories that were read. The keys come from realPath.
	seen map[string]bool
	// subdirectories lists the directories that were found inside the given directories.
	subdirectories []string
}

// Load reads files and directories as one description, as if they were the documents of one file.
// The path "-" is stdin. A file that several paths lead to is read once. Subdirectories are not
// read, and a warning names those that seem to have descriptions. Every error is ErrInvalid.
func Load(paths []string, stdin io.Reader) (_ File, warnings []string, _ error) {
	l := loader{parser: newParser(), stdin: stdin, seen: map[string]bool{}}
	for _, path := range paths {
		if info, err := os.Stat(path); path != "-" && err == nil && info.IsDir() {
			l.readDirectory(path)
		} else {
			l.readFile(path)
		}
	}

	// Warn about a subdirectory that contains a description file, unless that file was read through
	// another path.
	for _, dir := range l.subdirectories {
		files, _, _ := list(dir)
		if slices.ContainsFunc(files, func(path string) bool { return !l.seen[realPath(path)] }) {
			warnings = append(
				warnings,
				"the subdirectory "+dir+" was not read: to apply its files, give it an -f of its own",
			)
		}
	}
	f, err := l.result()
	return f, warnings, err
}

// realPath returns the absolute path without symbolic links, or path itself if it cannot be
// resolved, as for a pipe.
func realPath(path string) string {
	if absolute, err := filepath.Abs(path); err == nil && path != "-" {
		if resolved, err := filepath.EvalSymlinks(absolute); err == nil {
			return resolved
		}
	}
	return path
}

// isNew marks path as seen, and reports whether this is the first time.
func (l *loader) isNew(path string) bool {
	path = realPath(path)
	seen := l.seen[path]
	l.seen[path] = true
	return !seen
}

// refusePath records err as a mistake that concerns path.
func (l *loader) refusePath(path string, err error) {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		path, err = e.Path, e.Err
	}
	l.mistakes = append(l.mistakes, fmt.Sprintf("%s: %v", path, err))
}

// list returns the paths of the descriptions and of the subdirectories in dir, sorted by name.
//
// It follows symbolic links and skips hidden names, so that it works on a mounted Kubernetes
// ConfigMap. Such a directory has a link for each file, and the files themselves in a hidden
// subdirectory, "..data".
func list(dir string) (files, subdirectories []string, _ error) {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		switch info, statErr := os.Stat(path); {
		case strings.HasPrefix(entry.Name(), "."):
			// Skip a hidden name.
		case statErr == nil && info.IsDir():
			subdirectories = append(subdirectories, path)
		case !slices.Contains(extensions, strings.ToLower(filepath.Ext(path))):
			// Skip a file that is no description.
		case statErr == nil && !info.Mode().IsRegular(): // Opening a pipe would wait for a writer.
			return nil, nil, fmt.Errorf("%s is not a regular file", entry.Name())
		default:
			files = append(files, path)
		}
	}
	return files, subdirectories, err
}

func (l *loader) readDirectory(dir string) {
	if !l.isNew(dir) {
		return
	}
	files, subdirectories, err := list(dir)
	if err != nil {
		l.refusePath(dir, err)
	} else if len(files) == 0 { // This usually means that a volume or a checkout is missing.
		l.refusePath(dir, fmt.Errorf("the directory has no file that ends in %s, and subdirectories are not read",
			strings.Join(extensions, ", ")))
	}
	for _, path := range files {
		l.readFile(path)
	}
	l.subdirectories = append(l.subdirectories, subdirectories...)
}

func (l *loader) readFile(path string) {
	// Read no further file once the text is too long, or the parsed description is too large
	// (overLimit). Also read no file twice.
	if l.bytes > MaxBytes || l.overLimit() || !l.isNew(path) {
		return
	}
	var text string
	var err error
	if path == "-" {
		path = "stdin"
		text, err = textutil.ReadAll(l.stdin, MaxBytes)
	} else {
		text, err = textutil.ReadFile(path, MaxBytes)
	}

	l.bytes += len(text)
	if err != nil {
		l.refusePath(path, err)
	} else if l.bytes > MaxBytes {
		l.refusePath(path, fmt.Errorf("with this one, the files have more than %s together: apply them in parts",
			textutil.FormatSize(MaxBytes)))
	} else {
		l.read(path, text, filepath.Dir(path))
	}
}
