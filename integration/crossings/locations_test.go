//go:build integration

package crossings

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing/synctest"

	"flotilla/catalog"
	"flotilla/internal/admin/saved"
	"flotilla/internal/operator/clusterrestore"
	"flotilla/salvage"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
)

// locations has all that may hold a key, apart from the keyspaces that serve. The test remembers
// them itself, and reads them as an operator's commands do. To search their bytes would not do,
// because a log that was dropped keeps those.
type locations struct {
	// directories has each data directory that a node has had, and each volume that was unmounted.
	directories []string
	// buckets has each place of a backup, with the site that has its private key.
	buckets map[string]*crossing
	// archives has the files that the operator has saved.
	archives []string
	// readings has the last one of each place, by its path.
	readings map[string]locationReading
	// complaints are the readers' errors during the last look.
	complaints []string
}

// location is a data directory, a bucket or an archive.
type location struct {
	// kind is the verdict for a key that is found there.
	kind verdict
	path string
}

// locationReading is what the readers have found at a place. It holds while the files are the same.
type locationReading struct {
	files string
	keys  map[string]int64
	err   error
}

func newLocations() locations {
	return locations{buckets: map[string]*crossing{}, readings: map[string]locationReading{}}
}

func (p *locations) addDirectory(dir string) {
	if !slices.Contains(p.directories, dir) {
		p.directories = append(p.directories, dir)
	}
}

// addBucket enters a place of the site's backup, and the name that it has during an outage.
func (w *crossing) addBucket(path string) { w.buckets[path], w.buckets[path+".away"] = w, w }

// servedKeys returns the keyspaces that have each key in a replica which is in service. Replaced
// keyspaces count, and so do those without a quorum, which `keyspace export --stale` reads.
func (w *crossing) servedKeys() map[string][]holder {
	synctest.Wait()
	served := map[string][]holder{}
	for _, site := range w.sites {
		for _, id := range site.cluster.Running() {
			node := site.cluster.Node(id)
			for g := range node.Host.View().Live() {
				replica, found := node.Host.Replica(g.ID)
				machine := node.Keyspaces.Store().Lookup(g.ID)
				if !found || replica.Err != nil || machine == nil {
					continue
				}
				// A replica that cannot be read serves nothing.
				state, _ := readStored(machine.WriteState)
				for key := range state.keys {
					if h := (holder{site, g.ID}); !slices.Contains(served[key], h) {
						served[key] = append(served[key], h)
					}
				}
			}
		}
	}
	return served
}

// eachLocation yields all places. Those that change least come first, because they were read
// before.
func (w *crossing) eachLocation(yield func(location) bool) {
	var running []string
	for _, site := range w.sites {
		for _, id := range site.cluster.Running() {
			running = append(running, site.cluster.Node(id).Dir)
		}
	}

	var all []location
	for _, dir := range filtered(w.directories, func(dir string) bool { return !slices.Contains(running, dir) }) {
		all = append(all, location{inStoppedNode, dir})
	}
	for _, dir := range w.directories {
		for _, folder := range foldersIn(dir) {
			all = append(all, location{inAside, folder})
		}
	}
	for _, file := range w.archives {
		all = append(all, location{inArchive, file})
	}
	for _, path := range slices.Sorted(maps.Keys(w.buckets)) {
		all = append(all, location{inBackup, path})
	}
	for _, dir := range running {
		all = append(all, location{inRunningNode, dir})
	}
	for _, p := range all {
		if !yield(p) {
			return
		}
	}
}

// keysAt returns the keys that the readers find at a place.
func (w *crossing) keysAt(p location) map[string]int64 {
	synctest.Wait() // no node writes until the clock goes on
	files := describeFiles(p.path)
	if files == "" {
		return nil
	}
	r := w.readings[p.path]
	if r.files != files {
		r = locationReading{files: files, keys: map[string]int64{}}
		switch p.kind {
		case inBackup:
			r.err = w.readBucket(p.path, r.keys)
		case inArchive:
			r.err = eachKeyspaceIn(p.path, func(_ string, state io.Reader) error {
				return addKeys(r.keys, func(to io.Writer) error { return errOf(io.Copy(to, state)) })
			})
		default:
			r.err = w.readDirectory(p.path, r.keys)
		}
		w.readings[p.path] = r
	}
	w.complaints = append(w.complaints, fmt.Sprintf("%s: %d keys (%.400v)", p.path, len(r.keys), r.err))
	return r.keys
}

// describeFiles returns a text that changes with any file under dir. It is empty without files.
func describeFiles(dir string) string {
	var text strings.Builder
	_ = filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return nil
		}
		if info, err := e.Info(); err == nil {
			fmt.Fprintln(&text, path, info.Size(), info.ModTime().UnixNano())
		}
		return nil
	})
	return text.String()
}

// readDirectory adds the keys that `offline save` gets from one data directory alone.
func (w *crossing) readDirectory(dir string, keys map[string]int64) error {
	scratch := mustValue(os.MkdirTemp(w.scratch, "reading-"))
	defer os.RemoveAll(scratch)
	unlocked := filepath.Join(scratch, "data")
	w.must(linkWithoutLocks(dir, unlocked))

	machines := &clusterrestore.Machines{Parent: scratch}
	defer machines.Discard()
	found, err := salvage.Open(w.t.Context(), salvage.Config{
		Dirs:       []string{unlocked},
		NewMachine: machines.Next,
		Kept:       clusterrestore.KeyspaceFiles,
	})
	if err != nil {
		return err
	}
	defer found.Close()

	var errs []error
	for g := range found.Catalog.Live() {
		if group := found.Groups[g.ID]; g.Kind == catalog.KeyspaceKind && group != nil && group.Open != nil {
			errs = append(errs, w.readSaved(group, keys))
		}
	}
	return errors.Join(errs...)
}

func (w *crossing) readSaved(group *saved.Group, keys map[string]int64) error {
	state, err := group.Open(w.t.Context())
	if err != nil {
		return err
	}
	if state.Close != nil {
		defer state.Close()
	}
	return addKeys(keys, state.Write)
}

func addKeys(keys map[string]int64, write func(io.Writer) error) error {
	state, err := readStored(write)
	if err == nil {
		maps.Copy(keys, state.keys)
	}
	return err
}

// linkWithoutLocks makes the directory to look as from would after a crash of its node. It links
// the files, and copies the two that a running node has locked.
func linkWithoutLocks(from, to string) error {
	return fs.WalkDir(os.DirFS(from), ".", func(name string, e fs.DirEntry, err error) error {
		source, target := filepath.Join(from, name), filepath.Join(to, name)
		switch {
		case err != nil:
			return err
		case name == "aside":
			return fs.SkipDir
		case e.IsDir():
			return os.Mkdir(target, 0o700)
		case name == "catalog.db" || strings.EqualFold(e.Name(), "lock"):
			return os.WriteFile(target, mustValue(os.ReadFile(source)), 0o600)
		}
		return os.Link(source, target)
	})
}

// readBucket adds the keys that `keyspace restore` gets from any timeline of a backup.
func (w *crossing) readBucket(path string, keys map[string]int64) error {
	at := bucket.Location{URL: path}
	timelines, err := backup.Timelines(w.t.Context(), at)
	errs := []error{err}
	for _, timeline := range timelines {
		errs = append(errs, w.readTimeline(backup.Source{
			Location:      at,
			Cluster:       timeline.Cluster,
			Timeline:      timeline.ID,
			IdentityFiles: w.buckets[path].backupSource().IdentityFiles,
			TempDir:       w.scratch,
		}, keys))
	}
	return errors.Join(errs...)
}

// readTimeline restores the end of each span that `backup list` shows.
func (w *crossing) readTimeline(source backup.Source, keys map[string]int64) error {
	r, err := backup.Open(w.t.Context(), source)
	if err != nil {
		return err
	}
	defer r.Close()

	spans, err := r.List(w.t.Context(), "")
	errs := []error{err}
	for _, span := range spans {
		// Two keyspaces of one name may have had the same revision, and a time may be in doubt.
		for _, moment := range []backup.Moment{{Revision: span.ToRevision}, {Time: span.To}, {}} {
			state, err := r.Restore(w.t.Context(), span.Name, moment)
			if err != nil {
				errs = append(errs, err)
				continue
			}
			errs = append(errs, addKeys(keys, writerOf(state)), state.Close())
			if state.Group == span.Group && state.Revision == span.ToRevision {
				break
			}
		}
	}
	return errors.Join(errs...)
}
