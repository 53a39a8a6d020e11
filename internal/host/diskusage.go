package host

import (
	"io/fs"
	"path/filepath"
	"sync"
	"time"

	"flotilla/internal/host/replica/aside"
	"flotilla/internal/host/replica/hashcheck"
	"flotilla/internal/host/replica/kept"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/sys/fileutil"
)

// DiskUsage is the disk space that a node uses and has left, in bytes.
type DiskUsage struct {
	Log, Snapshots, Catalog int64
	Free                    int64
	Keyspaces               int64
	Unfinished              int64
	Evidence                int64
	Aside                   int64
	Machines                int64
}

// Total returns the disk space that the node uses.
func (u DiskUsage) Total() int64 {
	return u.Log + u.Snapshots + u.Catalog + u.Keyspaces + u.Evidence + u.Aside + u.Machines
}

const (
	// A measurement is reused for usageReuse times as long as it took, up to maxUsageAge. For
	// example, one that took 10 ms is reused for 5 seconds. That bounds the cost of measuring a
	// directory with many snapshots.
	usageReuse  = 500
	maxUsageAge = time.Minute
	// usageTimeout bounds how long DiskUsage waits for a measurement, because a node whose disk
	// hangs must still report its status.
	usageTimeout = 250 * time.Millisecond
)

// diskMeter holds the latest measurement of the data directory.
type diskMeter struct {
	mu      sync.Mutex
	last    *DiskUsage
	expires time.Time
	running chan struct{} // closed when the measurement under way ends; nil without one
}

// wait returns when the measurement under way has ended.
func (m *diskMeter) wait() {
	m.mu.Lock()
	running := m.running
	m.mu.Unlock()
	if running != nil {
		<-running
	}
}

// DiskUsage returns the size of the data directory's parts.
func (h *Host) DiskUsage() DiskUsage {
	m := &h.disk
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.running == nil && !h.closing.Load() && time.Now().After(m.expires) {
		m.running = make(chan struct{})
		go h.measureDisk()
	}
	// Wait briefly for the measurement, without the lock, which it needs in order to finish.
	if running := m.running; running != nil {
		m.mu.Unlock()
		select {
		case <-running:
		case <-time.After(usageTimeout):
		}
		m.mu.Lock()
	}

	if m.last == nil {
		return DiskUsage{Free: -1}
	}
	return *m.last
}

// measureDisk makes one measurement, and stores it in h.disk.
func (h *Host) measureDisk() {
	began := time.Now()
	// Ask the log for its size. Its files may be sparse, so their lengths would overstate it.
	u := DiskUsage{Log: h.dir.Log.Stats().FileBytes, Free: -1}
	catalogFile := sizeBelow(h.dir.CatalogPath())
	stored := sizeBelow(filepath.Join(h.cfg.Dir, "snap"))
	received := sizeBelow(filepath.Join(h.cfg.Dir, "recv"))
	u.Catalog = catalogFile.total
	u.Snapshots = stored.total + received.total
	u.Unfinished = catalogFile.unfinished + stored.unfinished + received.unfinished
	for _, dir := range h.cfg.KeyspaceDirs() {
		keyspaces := sizeBelow(dir)
		u.Keyspaces += keyspaces.total
		u.Unfinished += keyspaces.unfinished
	}

	directories := machinestate.DirectoriesIn(h.cfg.Dir)
	groups, _ := directories.Groups() // what cannot be read is left out, as in sizeBelow
	for _, id := range groups {
		u.Machines += directories.Size(id)
	}

	// Nobody is writing the evidence, so none of it counts as unfinished, whatever its names.
	u.Evidence = sizeBelow(filepath.Join(h.cfg.Dir, hashcheck.EvidenceDir)).total
	u.Aside = kept.FolderBytes(h.cfg.Dir)
	if free, err := fileutil.FreeSpace(h.cfg.Dir); err == nil {
		u.Free = free
	}

	m := &h.disk
	m.mu.Lock()
	defer m.mu.Unlock()
	close(m.running)
	m.running = nil
	m.last = &u
	m.expires = time.Now().Add(min(usageReuse*time.Since(began), maxUsageAge))
}

// treeSize is the size of the files at and below a path, in bytes.
type treeSize struct {
	total int64
	// unfinished is the part of total in files that are still being written. Their names end in
	// .tmp or .new.
	unfinished int64
}

// sizeBelow measures the files at and below path. It ignores errors, because files come and go
// during the walk.
func sizeBelow(path string) (size treeSize) {
	path, _ = filepath.EvalSymlinks(path)
	_ = filepath.WalkDir(path, func(_ string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
		case !entry.IsDir():
			size.add(entry)
		case entry.Name() == aside.Dir:
			return fs.SkipDir // what is set aside within a volume is counted with its folder
		}
		return nil
	})
	return size
}

func (s *treeSize) add(file fs.DirEntry) {
	info, err := file.Info()
	if err != nil {
		return
	}
	s.total += info.Size()
	if ext := filepath.Ext(file.Name()); ext == ".tmp" || ext == ".new" {
		s.unfinished += info.Size()
	}
}
