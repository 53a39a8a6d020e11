package disk

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"regexp"
	"slices"
)

// Kind is a kind of file in a data directory. internal/format/FORMAT.md describes them all.
type Kind string

// These are the kinds of files. Temporary files, and damaged files that a node has set aside,
// belong to no kind.
const (
	Log      Kind = "log"      // log/g-NNNNNN.db
	Journal  Kind = "journal"  // log/g-NNNNNN.journal
	Catalog  Kind = "catalog"  // catalog.db
	Keyspace Kind = "keyspace" // keyspaces/GROUP.tree
	Snapshot Kind = "snapshot" // snap/GROUP/INDEX-TERM.snap
	Small    Kind = "small"    // starts, restores, addresses, etcd-peers, resolved
)

// Kinds returns all kinds of files.
func Kinds() []Kind { return []Kind{Log, Journal, Catalog, Keyspace, Snapshot, Small} }

// kinds says how to recognize a file of each kind, and how to find its bytes that are in use.
// Damage aims at those bytes, because a node would never notice damage to free space.
var kinds = map[Kind]struct {
	path  *regexp.Regexp
	inUse func(f io.ReaderAt, size int64) []span // nil if all bytes are in use
}{
	Log:      {regexp.MustCompile(`(^|/)log/g-\d+\.db$`), inUseOfBolt},
	Journal:  {regexp.MustCompile(`(^|/)log/g-\d+\.journal$`), inUseOfJournal},
	Catalog:  {regexp.MustCompile(`(^|/)catalog\.db$`), inUseOfBolt},
	Keyspace: {regexp.MustCompile(`(^|/)keyspaces/\d+\.tree$`), inUseOfTree},
	Snapshot: {regexp.MustCompile(`(^|/)snap/\d+/\d+-\d+\.snap$`), nil},
	Small:    {regexp.MustCompile(`(^|/)(starts|restores|addresses|etcd-peers|resolved)$`), nil},
}

// damageFunc damages f at an offset, and returns a description of the damage.
type damageFunc func(f rawFile, at, size int64, rng *rand.Rand) (string, error)

// damage applies do to one random file of the kind in s, and returns a description of the damage.
// It hits a random byte that is in use. If text is not nil, it hits an occurrence of that text, and
// skips the files that have none.
func (d *Disk) damage(s store, kind Kind, text []byte, do damageFunc) (string, error) {
	rules, ok := kinds[kind]
	if !ok {
		return "", fmt.Errorf("unknown kind of file %q; there are %v", kind, Kinds())
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	paths, err := s.list()
	if err != nil {
		return "", fmt.Errorf("list disk %s: %w", d.dir, err)
	}

	paths = slices.DeleteFunc(paths, func(p string) bool { return !rules.path.MatchString(p) })
	d.rng.Shuffle(len(paths), func(i, j int) { paths[i], paths[j] = paths[j], paths[i] })
	// Damage the first file that has something to damage. description stays empty for the others.
	for _, path := range paths {
		description := ""
		err := s.edit(path, func(f rawFile, size int64) error {
			target, found := pickTarget(f, size, rules.inUse, text, d.rng)
			if !found {
				return nil
			}
			what, err := do(f, target.offset, size, d.rng)
			description = fmt.Sprintf("%s: %s (%s)", path, what, target.aim)
			return err
		})
		switch {
		case gone(err): // The running process has removed the file.
		case err != nil:
			return "", fmt.Errorf("damage %s: %w", path, err)
		case description != "":
			return description, nil
		}
	}
	return "", fmt.Errorf("%w: kind %s", ErrNoFile, kind)
}

// damageTarget is the byte to damage. aim says in words whether that byte is known to be in use.
type damageTarget struct {
	offset int64
	aim    string
}

// pickTarget chooses the byte of f to damage. If text is not nil, the byte lies in an occurrence of
// that text. It reports false if f is empty or has no such occurrence.
func pickTarget(
	f io.ReaderAt,
	size int64,
	inUse func(io.ReaderAt, int64) []span,
	text []byte,
	rng *rand.Rand,
) (damageTarget, bool) {
	if text != nil {
		matches := find(f, size, inUse, text)
		if len(matches) == 0 {
			return damageTarget{}, false
		}
		inUse = func(io.ReaderAt, int64) []span { return matches }
	}
	if size <= 0 {
		return damageTarget{}, false
	}
	offset, aim := pickOffset(f, size, inUse, rng)
	return damageTarget{offset, aim}, true
}

// find returns the first occurrence of text in each span of bytes that are in use. A span is an
// offset and a length. A nil inUse means that the whole file is in use.
func find(f io.ReaderAt, size int64, inUse func(io.ReaderAt, int64) []span, text []byte) (matches []span) {
	spans := []span{{0, size}}
	if inUse != nil {
		spans = inUse(f, size)
	}
	for _, s := range spans {
		if i := bytes.Index(bytesAt(f, size, s), text); i >= 0 {
			matches = append(matches, span{s.offset + int64(i), int64(len(text))})
		}
	}
	return matches
}

// pickOffset returns a random offset among the bytes in use, or among all bytes if it finds none in
// use. aim says which of the two it did, in words for the description of the damage.
func pickOffset(
	f io.ReaderAt,
	size int64,
	inUse func(io.ReaderAt, int64) []span,
	rng *rand.Rand,
) (at int64, aim string) {
	if inUse == nil {
		return rng.Int64N(size), "in use"
	}
	spans, total := inUse(f, size), int64(0)
	for _, s := range spans {
		total += s.length
	}
	if total == 0 {
		return rng.Int64N(size), "perhaps not in use"
	}
	// Draw a position in the spans laid end to end, and find the span that contains it.
	at = rng.Int64N(total)
	for at >= spans[0].length {
		at, spans = at-spans[0].length, spans[1:]
	}
	return spans[0].offset + at, "in use"
}

func flip(f rawFile, at, size int64, rng *rand.Rand) (string, error) {
	var b [1]byte
	if _, err := f.ReadAt(b[:], at); err != nil {
		return "", err
	}
	bit := rng.IntN(8)
	b[0] ^= 1 << bit
	_, err := f.WriteAt(b[:], at)
	return fmt.Sprintf("flipped bit %d of byte %d of %d", bit, at, size), err
}

func cut(f rawFile, at, size int64, _ *rand.Rand) (string, error) {
	return fmt.Sprintf("cut from %d to %d bytes", size, at), f.Truncate(at)
}
