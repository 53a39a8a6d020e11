package passedover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/host/replica/aside"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
)

const (
	logDir = "log"
	// The log store links its files with badSuffix while a group's log is damaged, and removes such
	// names from any directory that it opens. So the folder has them with keptSuffix.
	badSuffix, keptSuffix = ".bad", ".kept"
	// stepBytes is how much of a log or a file is copied at a time.
	stepBytes = 4 << 20
	// rotateBytes is the size of the new log's files.
	rotateBytes = 16 << 20
	// reserveBytes is the disk space that a copy leaves free, so that the node's own log can go on.
	reserveBytes = 64 << 20
)

// logFileSuffixes are those of the log's bbolt files and of their journals.
var logFileSuffixes = []string{".db", ".journal"}

// makeFolder makes the folder for replicas, whole or not at all.
func (k *Keeper) makeFolder(why aside.Reason, view *catalog.View, replicas []holding) (aside.Folder, error) {
	var links []aside.File
	var copies []string
	var list strings.Builder
	for _, h := range replicas {
		for _, path := range h.snapshots {
			links = append(links, aside.File{Path: path})
		}
		for _, name := range h.files {
			path := filepath.Join(keyspaceDir, name)
			if h.Fate == Overwritten && !isDamaged(name) {
				copies = append(copies, path)
			} else {
				links = append(links, aside.File{Path: path})
			}
		}
		if h.directory == linkDirectory {
			files, err := k.directoryFiles(h.Group)
			if err != nil {
				return aside.Folder{}, err
			}
			links = append(links, files...)
		}
		if h.line != "" {
			list.WriteString(h.line + "\n")
		}
	}
	if slices.ContainsFunc(replicas, func(h holding) bool { return h.log.Err != nil }) {
		damaged, err := k.damagedLogFiles()
		if err != nil {
			return aside.Folder{}, err
		}
		links = append(links, damaged...)
	}

	return aside.Link(k.dir, why, links, func(folder string) error {
		if err := k.copyLogs(filepath.Join(folder, logDir), replicas); err != nil {
			return fmt.Errorf("copy the log: %w", err)
		}
		for _, path := range copies {
			if err := k.copyFile(path, folder); err != nil {
				return fmt.Errorf("copy %s: %w", path, err)
			}
		}
		for i := range replicas {
			if err := k.addDirectory(folder, &replicas[i]); err != nil {
				return fmt.Errorf("the directory of group %d: %w", replicas[i].Group, err)
			}
		}
		if err := catalog.WriteCopy(filepath.Join(folder, "catalog.db"), view); err != nil {
			return err
		}
		return fileutil.WriteAtomic(filepath.Join(folder, listName), []byte(list.String()))
	})
}

// damagedLogFiles returns the raw files of the log. The store refuses to read a damaged group's
// entries, so they cannot be copied.
//
// The store has linked its files with badSuffix when it found the damage, and may have removed some
// since. But such a link can have failed, so a file that has none is taken by its own name. A file
// that is newer than all links is not taken: it was begun later, and gets all tenants' writes.
func (k *Keeper) damagedLogFiles() ([]aside.File, error) {
	entries, err := os.ReadDir(filepath.Join(k.dir, logDir))
	if err != nil {
		return nil, err
	}

	var files []aside.File
	take := func(name, file string) {
		files = append(files, aside.File{Path: filepath.Join(logDir, name), As: file + keptSuffix})
	}
	var linked []string // The names sort by age, and so does ReadDir.
	for _, e := range entries {
		if file, isLink := strings.CutSuffix(e.Name(), badSuffix); isLink {
			linked = append(linked, file)
			take(e.Name(), file)
		}
	}
	for _, e := range entries {
		file := e.Name()
		hasRecords := slices.Contains(logFileSuffixes, filepath.Ext(file))
		isLater := len(linked) > 0 && segmentOf(file) > segmentOf(linked[len(linked)-1])
		if hasRecords && !isLater && !slices.Contains(linked, file) {
			take(file, file)
		}
	}
	return files, nil
}

// segmentOf returns the part of a name that a file of the log shares with its journal.
func segmentOf(file string) string { return strings.TrimSuffix(file, filepath.Ext(file)) }

// copyLogs writes the intact logs of replicas into a new log in dir. The node's own log cannot be
// linked: it goes on, it would record that these logs are dropped, and it has all other tenants.
func (k *Keeper) copyLogs(dir string, replicas []holding) (err error) {
	intact := slices.DeleteFunc(slices.Clone(replicas), func(h holding) bool { return !h.hasLog || h.log.Err != nil })
	if len(intact) == 0 {
		return nil
	}
	store, err := logstore.Open(logstore.Options{Dir: dir, RotateBytes: rotateBytes, ReserveBytes: reserveBytes})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()

	w := logWriter{store: store}
	for _, h := range intact {
		if err := k.copyLog(&w, h.log); err != nil {
			return fmt.Errorf("group %d: %w", h.Group, err)
		}
	}
	return w.flush()
}

// copyLog adds one group's log to w.
func (k *Keeper) copyLog(w *logWriter, from wire.GroupState) error {
	u := wire.LogUpdate{Group: from.Group, Create: true, ResetTo: from.First - 1, ResetTerm: from.PrevTerm}
	for next := from.First; ; u = (wire.LogUpdate{Group: from.Group}) {
		var err error
		if next <= from.Last {
			u.Entries, err = k.log.Entries(from.Group, nil, next, from.Last+1, stepBytes)
		}
		if err := errors.Join(err, context.Cause(k.life)); err != nil {
			return err
		}
		next += wire.Index(len(u.Entries))

		// The commit index must lie within what the new log has so far.
		u.SetHardState, u.HardState = true, from.HardState
		u.HardState.Commit = min(max(from.HardState.Commit, from.First-1), next-1)
		// A log that begins after a snapshot cannot have a later membership. Salvage finds that one
		// among the entries.
		if u.Create && (u.ResetTo == 0 || from.Membership.Index <= u.ResetTo) {
			u.SetMembership, u.Membership = true, from.Membership
		}
		isLast := next > from.Last
		if err := w.add(u, isLast); err != nil || isLast {
			return err
		}
	}
}

// logWriter gathers the updates of many small logs into one commit, which costs one sync.
type logWriter struct {
	store *logstore.Store
	batch []wire.LogUpdate
	bytes int
}

// add adds an update. Unless it is the group's last, it is written at once, because a commit may
// have only one update of a group.
func (w *logWriter) add(u wire.LogUpdate, isLast bool) error {
	w.batch = append(w.batch, u)
	for i := range u.Entries {
		w.bytes += len(u.Entries[i].Data)
	}
	if isLast && w.bytes < stepBytes {
		return nil
	}
	return w.flush()
}

func (w *logWriter) flush() error {
	if len(w.batch) == 0 {
		return nil
	}
	batch := w.batch
	w.batch, w.bytes = nil, 0
	return w.store.Commit(batch)
}

// copyFile durably copies a keyspace's file into the folder. The file may be in use. Its headers
// are at its beginning, and all else is only appended. So a copy from the beginning to the end has
// all that its headers refer to.
func (k *Keeper) copyFile(path, folder string) (err error) {
	from, err := os.Open(filepath.Join(k.dir, path))
	if err != nil {
		return err
	}
	defer from.Close() // it is only read
	info, err := from.Stat()
	if err != nil {
		return err
	}

	dir := filepath.Join(folder, filepath.Dir(path))
	if err := fileutil.Mkdir(dir); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if _, err := fileutil.CheckSpace(fileutil.FreeSpace, dir, info.Size()+reserveBytes); err != nil {
		return err
	}
	to, err := fileutil.OpenFile(filepath.Join(folder, path), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, to.Close()) }()

	for {
		switch _, err := io.CopyN(to, from, stepBytes); {
		case err == io.EOF:
			return errors.Join(to.Sync(), fileutil.SyncDir(dir))
		case err != nil:
			return err
		case k.life.Err() != nil:
			return context.Cause(k.life)
		}
	}
}
