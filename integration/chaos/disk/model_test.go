package disk

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func seeded(seed int) *rand.Rand { return rand.New(rand.NewPCG(uint64(seed), 7)) }

func all(c *content) []byte {
	b := make([]byte, c.size)
	_, _ = c.ReadAt(b, 0)
	return b
}

// resized returns a copy of b, cut or padded with zeros.
func resized(b []byte, size int) []byte {
	c := make([]byte, size)
	copy(c, b)
	return c
}

// fileModel is a reference model of a file: two plain copies.
type fileModel struct {
	now, synced []byte
	minSize     int // size since the last sync
}

func (m *fileModel) sync() { m.synced, m.minSize = slices.Clone(m.now), len(m.now) }

// step does the same random thing to the model and to c.
func (m *fileModel) step(c *content, rng *rand.Rand) {
	switch at := rng.IntN(4 * pageSize); rng.IntN(8) {
	case 0:
		c.truncate(int64(at))
		m.now, m.minSize = resized(m.now, at), min(m.minSize, at)
	case 1, 2:
		c.sync()
		m.sync()
	default:
		b := bytes.Repeat([]byte{byte(1 + rng.IntN(255))}, 1+rng.IntN(2*pageSize))
		c.write(b, int64(at))
		m.now = resized(m.now, max(len(m.now), at+len(b)))
		copy(m.now[at:], b)
	}
}

// allows reports whether a power cut may leave got.
func (m *fileModel) allows(got []byte) bool {
	mixOf := func(old, now []byte) bool {
		for at := 0; at < len(got); at += sectorSize {
			end := min(at+sectorSize, len(got))
			if !bytes.Equal(got[at:end], old[at:end]) && !bytes.Equal(got[at:end], now[at:end]) {
				return false
			}
		}
		return true
	}
	size := len(got)
	if size == len(m.synced) && mixOf(m.synced, slices.Concat(m.now[:m.minSize], m.synced[m.minSize:])) {
		return true // no shortening has survived
	}
	return (size == m.minSize || size == len(m.now) || size > m.minSize && size < len(m.now) && size%sectorSize == 0) &&
		mixOf(resized(m.synced[:m.minSize], size), m.now)
}

func TestAPowerCutTakesOnlyBytesThatWereNotSynced(t *testing.T) {
	seen := map[string]int{}
	for seed := range 300 {
		rng, v, m := seeded(seed), newVolume(0), fileModel{}
		n, _ := v.create(v.root, "f", syscall.S_IFREG)
		v.sync(v.root)
		for round := range 10 {
			for range rng.IntN(8) {
				m.step(&n.content, rng)
				if !bytes.Equal(all(&n.content), m.now) {
					t.Fatalf("seed %d, round %d: a read differs from what was written", seed, round)
				}
			}

			lost := v.powerCut(rng)
			got := all(&n.content)
			if !m.allows(got) {
				t.Fatalf("seed %d, round %d: %d bytes are left that the model does not allow; %v",
					seed, round, len(got), lost)
			}

			switch whole := bytes.Equal(got, m.now); {
			case whole != (lost.sectors.forgotten+lost.sizes.forgotten == 0):
				t.Fatalf("seed %d, round %d: the file is whole: %v, but the cut %v", seed, round, whole, lost)
			case bytes.Equal(m.now, m.synced):
				seen["all synced"]++
			case whole:
				seen["all kept"]++
			case bytes.Equal(got, m.synced):
				seen["all lost"]++
			case len(got) == len(m.now):
				seen["torn"]++
			default:
				seen["torn, with another size"]++
			}
			m.now = got
			m.sync()
		}
	}
	if len(seen) != 5 {
		t.Errorf("outcomes: %v, want five kinds", seen)
	}
}

func TestAFailedSyncLosesPagesUntilTheyAreWrittenAgain(t *testing.T) {
	const pages = 32
	old := bytes.Repeat([]byte{1}, pages*pageSize)
	fresh := bytes.Repeat([]byte{2}, pages*pageSize)
	var c content
	c.write(old, 0)
	c.sync()
	c.write(fresh, 0)
	c.failSync(seeded(1))
	c.failSync(seeded(2))
	c.sync()
	got := all(&c)
	lost := bytes.Count(got, []byte{1})
	if lost == 0 || lost == len(got) || lost%pageSize != 0 || bytes.Contains(got, []byte{0}) {
		t.Fatalf("%d of %d bytes are old, want some whole pages, and the others new", lost, len(got))
	}

	for number := range int64(pages) {
		c.write([]byte{2}, number*pageSize)
	}
	c.sync()
	c.powerCut(seeded(1), 0, new(losses))
	if !bytes.Equal(all(&c), fresh) {
		t.Error("writing one byte of each cached page and syncing has not saved the pages")
	}
}

// play runs calls such as "mv a d/b" on v. A file that "new" makes has its first name as its synced
// content.
func play(t *testing.T, v *volume, script string) {
	t.Helper()
	find := func(p string) *node {
		n := v.root
		for name := range strings.SplitSeq(p, "/") {
			if name != "." {
				n = n.entries[name]
			}
		}
		return n
	}
	for call := range strings.SplitSeq(script, ";") {
		description := strings.Fields(call)
		first, last := description[1], description[len(description)-1]
		dir, name := find(path.Dir(last)), path.Base(last)
		var errno syscall.Errno
		switch description[0] {
		case "new":
			var n *node
			n, errno = v.create(dir, name, syscall.S_IFREG)
			v.write(n, []byte(name), 0)
			v.sync(n)
		case "mkdir":
			_, errno = v.create(dir, name, syscall.S_IFDIR)
		case "ln":
			errno = v.link(dir, name, find(first))
		case "mv":
			errno = v.rename(find(path.Dir(first)), path.Base(first), dir, name)
		case "rm":
			errno = v.remove(dir, name)
		case "sync":
			v.sync(find(first))
		}
		if errno != 0 {
			t.Fatalf("%s: %v", call, errno)
		}
	}
}

// files returns each file's content by its path, and "dir" for a directory.
func files(v *volume) map[string]string {
	found := map[string]string{}
	walk(v.root, "", func(p string, n *node) {
		found[p] = string(all(&n.content))
		if n.isDir() {
			found[p] = "dir"
		}
	})
	return found
}

func TestWhatAPowerCutMayLeaveOfNames(t *testing.T) {
	for script, want := range map[string][]string{
		"new a":                                  {"", "a:a"},
		"new a; sync .":                          {"a:a"},
		"new a; new b":                           {"", "a:a", "a:a b:b", "b:b"},
		"new a; sync .; rm a":                    {"", "a:a"},
		"new a; sync .; mv a b":                  {"a:a", "b:a"},
		"new a; sync .; mv a b; sync .":          {"b:a"},
		"new a; sync .; new t; mv t a":           {"a:a", "a:a t:t", "a:t"},
		"new a; sync .; ln a b; rm a":            {"a:a", "a:a b:a", "b:a"},
		"mkdir d; new d/a; sync d":               {"", "d:dir d/a:a"},
		"mkdir d; new d/a; sync .":               {"d:dir", "d:dir d/a:a"},
		"new a; sync .; mkdir d; mv a d/a":       {"a:a", "a:a d:dir", "d:dir d/a:a"},
		"new a; mkdir d; mv a d/a; sync d":       {"d:dir d/a:a"},
		"mkdir d; sync .; new d/a; mv d e":       {"d:dir", "d:dir d/a:a", "e:dir e/a:a"},
		"mkdir d; new d/a; sync .; rm d/a; rm d": {"", "d:dir", "d:dir d/a:a"},
	} {
		seen := map[string]bool{}
		for seed := range 300 {
			v := newVolume(0)
			play(t, v, script)
			v.powerCut(seeded(seed))
			seen[strings.TrimSuffix(strings.TrimPrefix(fmt.Sprint(files(v)), "map["), "]")] = true
		}
		if diff := cmp.Diff(want, slices.Sorted(maps.Keys(seen))); diff != "" {
			t.Errorf("%s (-want +got):\n%s", script, diff)
		}
	}
}

// After random calls, each name must lead to something that it has led to since its directory was
// last synced.
func TestAPowerCutTakesOnlyNamesThatWereNotSynced(t *testing.T) {
	paths := []string{"d/a", "d/b", "d/c", "e/a", "e/b"}
	undone := 0
	for seed := range 500 {
		rng, v := seeded(seed), newVolume(0)
		play(t, v, "mkdir d; mkdir e; sync .")
		at := func(p string) *node { return v.root.entries[path.Dir(p)].entries[path.Base(p)] }
		allowed := map[string][]*node{}
		for step := range 30 {
			from, to := paths[rng.IntN(len(paths))], paths[rng.IntN(len(paths))]
			call := []string{"mv " + from + " " + to, "ln " + from + " " + to, "rm " + from}[rng.IntN(3)]
			switch {
			case step < 2:
				call = "sync " + "de"[step:step+1]
			case rng.IntN(6) == 0:
				call = "sync " + path.Dir(from)
			case at(from) == nil:
				call = "new " + from
			case at(to) != nil && call[0] == 'l':
				continue
			}

			play(t, v, call)
			for _, p := range paths {
				if call == "sync "+path.Dir(p) {
					allowed[p] = nil
				}
				allowed[p] = append(allowed[p], at(p))
			}
		}

		v.powerCut(rng)
		for _, p := range paths {
			if !slices.Contains(allowed[p], at(p)) {
				t.Fatalf("seed %d: %s went back to before a sync of its directory", seed, p)
			}
			if at(p) != allowed[p][len(allowed[p])-1] {
				undone++
			}
		}
	}
	if undone == 0 {
		t.Error("no change was ever undone")
	}
}

func TestOneSeedForgetsTheSame(t *testing.T) {
	left := func(seed int) map[string]string {
		v := newVolume(0)
		play(t, v, "new a; new b; sync .; new c; new d; mv a e")
		for _, n := range v.root.entries {
			v.write(n, bytes.Repeat([]byte{1}, 9*pageSize), 0)
		}
		v.powerCut(seeded(seed))
		return files(v)
	}
	for seed := range 20 {
		if first := left(seed); !maps.Equal(first, left(seed)) {
			t.Fatalf("seed %d has two outcomes", seed)
		}
	}
}

func TestDeletedFilesLeaveMemoryWithoutASync(t *testing.T) {
	v := newVolume(0)
	for range 2 * maxChanges {
		play(t, v, "new a; rm a")
	}
	if len(v.pending) != maxChanges || v.used != 0 {
		t.Errorf("%d changes wait and %d bytes are used, want %d and 0", len(v.pending), v.used, maxChanges)
	}
	v.pending.add(nameChange{at: time.Now().Add(2 * maxChangeAge)})
	if len(v.pending) != 1 {
		t.Errorf("%d changes wait, want only the latest", len(v.pending))
	}
}
