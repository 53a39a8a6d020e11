package snapshottest

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"

	"flotilla/snapshotstream"
)

// ErrCut is the error of every operation after a power cut.
var ErrCut = errors.New("power is cut")

const sector = 512

// noCut is the value of Disk.stepsUntilCut while no power cut is planned.
const noCut = -1

// Disk is a file system in memory, for testing what a crash leaves behind. It may be used from
// several goroutines.
//
// Each file and directory has two contents: the current one, and the one as of its last sync. Every
// operation that changes the disk, including a sync, is a step. A test uses CutAfter to cut the
// power at a chosen step, after which all operations fail. It then calls Restart for a new Disk.
// That has everything that was synced, and some of the unsynced changes, chosen by a function of
// the type Survival.
type Disk struct {
	mu            sync.Mutex
	root          *node
	stepsUntilCut int // how many steps remain until the power is cut, or noCut
	cut           bool
	steps         []string
	capacity      int64 // the most bytes that all files together may have
}

// node is a file or a directory. A file has data, and a directory has names. syncedData and
// syncedNames are the same as of the last sync. nextSyncErr is the error that FailSync has
// arranged, or nil.
type node struct {
	dir                bool
	data, syncedData   []byte
	names, syncedNames map[string]*node
	nextSyncErr        error
}

func newDir() *node {
	return &node{dir: true, names: map[string]*node{}, syncedNames: map[string]*node{}}
}

// NewDisk returns an empty disk whose root is "/".
func NewDisk() *Disk { return &Disk{root: newDir(), stepsUntilCut: noCut, capacity: 1 << 40} }

// CutAfter lets n more steps succeed, and cuts the power at the next.
func (d *Disk) CutAfter(n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stepsUntilCut = n
}

// Steps describes all steps so far in order, including the one that the power cut has prevented.
func (d *Disk) Steps() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.steps)
}

// Cut reports whether the power is cut.
func (d *Disk) Cut() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.cut
}

// Limit sets the capacity to n bytes.
func (d *Disk) Limit(n int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.capacity = n
}

// Free returns the free bytes, for snapshotstream.Config.Free.
func (d *Disk) Free(string) (int64, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return max(d.capacity-used(d.root), 0), nil
}

func used(n *node) int64 {
	sum := int64(len(n.data))
	for _, below := range n.names {
		sum += used(below)
	}
	return sum
}

// FailSync makes the next Sync of a file fail with err.
func (d *Disk) FailSync(file string, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if n, _, e := d.find(file); e == nil {
		n.nextSyncErr = err
	}
}

// Flip flips a bit of a file, both in its current and in its synced content.
func (d *Disk) Flip(file string, bit int) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, _, err := d.find(file)
	if err != nil {
		return err
	}
	n.data = slices.Clone(n.data)
	n.data[bit/8] ^= 1 << (bit % 8)
	if bit/8 < len(n.syncedData) {
		n.syncedData[bit/8] ^= 1 << (bit % 8)
	}
	return nil
}

// Truncate shortens a file, both in its current and in its synced content.
func (d *Disk) Truncate(file string, size int) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, _, err := d.find(file)
	if err != nil {
		return err
	}
	n.data = slices.Clone(n.data[:size])
	n.syncedData = n.syncedData[:min(size, len(n.syncedData))]
	return nil
}

// Paths returns all files, sorted.
func (d *Disk) Paths() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	var list []string
	var walk func(at string, n *node)
	walk = func(at string, n *node) {
		if !n.dir {
			list = append(list, at)
		}
		for name, below := range n.names {
			walk(path.Join(at, name), below)
		}
	}
	walk("/", d.root)
	slices.Sort(list)
	return list
}

// Size returns the size of a file, or -1 if it does not exist.
func (d *Disk) Size(file string) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, _, err := d.find(file)
	if err != nil {
		return -1
	}
	return len(n.data)
}

// Survival is called for each unsynced change and reports whether it survives a restart.
type Survival func() bool

// All is the Survival after a killed process: every change survives.
func All() bool { return true }

// None is the Survival after the worst power cut: only synced changes survive.
func None() bool { return false }

// Torn keeps each unsynced change with probability one half.
func Torn(rng *rand.Rand) Survival { return func() bool { return rng.IntN(2) == 0 } }

// Restart cuts the power of d, if it is not cut yet, and returns a new Disk with what is found
// afterwards. survives decides which unsynced changes are there. Everything on the new Disk counts
// as synced.
func (d *Disk) Restart(survives Survival) *Disk {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.cut = true
	tree := &survivorTree{survives: survives, copies: map[*node]*node{}, nameChangeSurvives: map[*node]bool{}}
	return &Disk{
		root:          tree.of(d.root),
		stepsUntilCut: noCut,
		capacity:      d.capacity,
	}
}

// Kill simulates the death of the process, without a loss of power. It makes d fail all operations,
// and returns an exact copy of it for the next process. Unlike after Restart, the unsynced changes
// are still unsynced there, so a later power cut can lose them.
func (d *Disk) Kill() *Disk {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.cut = true
	return &Disk{root: d.root.copy(map[*node]*node{}), stepsUntilCut: noCut, capacity: d.capacity}
}

// copy makes a deep copy of n. copies maps the nodes that were copied already to their copies.
func (n *node) copy(copies map[*node]*node) *node {
	if n == nil || copies[n] != nil {
		return copies[n]
	}
	c := &node{dir: n.dir, data: slices.Clone(n.data), syncedData: slices.Clone(n.syncedData)}
	copies[n] = c
	if n.dir {
		c.names, c.syncedNames = map[string]*node{}, map[string]*node{}
	}
	for name, below := range n.names {
		c.names[name] = below.copy(copies)
	}
	for name, below := range n.syncedNames {
		c.syncedNames[name] = below.copy(copies)
	}
	return c
}

// survivorTree builds the tree of files that Restart returns. For each node that was created,
// renamed or removed since its directory's last sync, it decides only once whether that change
// survives, and records the decision in nameChangeSurvives. A rename therefore takes effect for
// both names or neither, as in a journalling file system. The field copies maps each node that was
// visited to its counterpart in the new tree.
type survivorTree struct {
	survives           Survival
	copies             map[*node]*node
	nameChangeSurvives map[*node]bool
}

// of returns the counterpart of n in the new tree, and builds it if necessary.
func (t *survivorTree) of(n *node) *node {
	if found, ok := t.copies[n]; ok {
		return found // a file that was moved may be under both names
	}
	survivor := &node{dir: n.dir}
	t.copies[n] = survivor
	if !n.dir {
		survivor.data = survivingBytes(n, t.survives)
		survivor.syncedData = slices.Clone(survivor.data)
		return survivor
	}

	survivor.names, survivor.syncedNames = map[string]*node{}, map[string]*node{}
	for _, name := range allNames(n) {
		// entry begins as the node that had this name at the last sync, and now is the one that has
		// it at present. Either may be nil. If they differ and the change survives, the restart
		// finds the present node.
		entry, now := n.syncedNames[name], n.names[name]
		if entry != now && t.happened(cmp.Or(now, entry)) {
			entry = now
		}
		if entry != nil {
			survivor.names[name] = t.of(entry)
			survivor.syncedNames[name] = survivor.names[name]
		}
	}
	return survivor
}

// happened reports whether the unsynced creation, rename or removal of n survives.
func (t *survivorTree) happened(n *node) bool {
	if _, ok := t.nameChangeSurvives[n]; !ok {
		t.nameChangeSurvives[n] = t.survives()
	}
	return t.nameChangeSurvives[n]
}

// allNames returns the synced and current names, sorted to keep runs deterministic.
func allNames(n *node) []string {
	all := maps.Clone(n.syncedNames)
	maps.Copy(all, n.names)
	return slices.Sorted(maps.Keys(all))
}

// survivingBytes returns the content of file n after a restart. It decides for each unsynced sector
// whether that survives.
func survivingBytes(n *node, survives Survival) []byte {
	// If each sector were decided separately, a large file would almost never survive whole.
	if len(n.data) > 8*sector && survives() {
		return slices.Clone(n.data) // the kernel had written the whole file back
	}
	b := slices.Clone(n.syncedData)
	for at := 0; at < len(n.data); at += sector {
		end := min(at+sector, len(n.data))
		unchanged := end <= len(n.syncedData) && string(n.data[at:end]) == string(n.syncedData[at:end])
		if unchanged || !survives() {
			continue
		}
		if len(b) < end {
			b = append(b, make([]byte, end-len(b))...)
		}
		copy(b[at:end], n.data[at:end])
	}
	return b
}

// step records a step that is about to happen. If the power is cut, or is to be cut at this step,
// it returns ErrCut. The caller holds mu.
func (d *Disk) step(what, name string) error {
	if !d.cut {
		d.steps = append(d.steps, what+" "+name)
		d.cut = d.stepsUntilCut == 0
	}
	if d.cut {
		return ErrCut
	}
	if d.stepsUntilCut > 0 {
		d.stepsUntilCut--
	}
	return nil
}

// find returns the node at a path and the directory that it is in. If only the path's last element
// is missing, it returns the directory together with the error.
func (d *Disk) find(at string) (n, parent *node, err error) {
	if d.cut {
		return nil, nil, ErrCut
	}
	n = d.root
	for rest := path.Clean("/" + at)[1:]; rest != ""; {
		var name string
		name, rest, _ = strings.Cut(rest, "/")
		parent, n = n, n.names[name]
		if n == nil && rest == "" {
			return nil, parent, notFound(at)
		}
		if n == nil {
			return nil, nil, notFound(at)
		}
	}
	return n, parent, nil
}

func notFound(at string) error { return fmt.Errorf("%s: %w", at, fs.ErrNotExist) }

// Create makes a file.
func (d *Disk) Create(at string) (snapshotstream.File, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	_, parent, err := d.find(at)
	switch {
	case err == nil:
		return nil, fmt.Errorf("%s: %w", at, fs.ErrExist)
	case parent == nil:
		return nil, err
	}
	if err := d.step("create", at); err != nil {
		return nil, err
	}
	n := &node{}
	parent.names[path.Base(at)] = n
	return &file{disk: d, node: n, path: at}, nil
}

// Open opens a file.
func (d *Disk) Open(at string) (snapshotstream.File, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, _, err := d.find(at)
	if err != nil {
		return nil, err
	}
	return &file{disk: d, node: n, path: at}, nil
}

// Rename moves a file, over one that may be there.
func (d *Disk) Rename(from, to string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, source, err := d.find(from)
	if err != nil {
		return err
	}
	_, target, err := d.find(to)
	if target == nil {
		return err
	}
	if err := d.step("rename", to); err != nil {
		return err
	}
	delete(source.names, path.Base(from))
	target.names[path.Base(to)] = n
	return nil
}

// Remove removes a file or an empty directory.
func (d *Disk) Remove(at string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, parent, err := d.find(at)
	if err != nil {
		return err
	}
	if len(n.names) > 0 {
		return fmt.Errorf("%s: %w", at, syscall.ENOTEMPTY)
	}
	if err := d.step("remove", at); err != nil {
		return err
	}
	delete(parent.names, path.Base(at))
	return nil
}

// Mkdir makes a directory; one that is there is no error.
func (d *Disk) Mkdir(at string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	_, parent, err := d.find(at)
	if err == nil || parent == nil {
		return err
	}
	if err := d.step("mkdir", at); err != nil {
		return err
	}
	parent.names[path.Base(at)] = newDir()
	return nil
}

// SyncDir makes the names in a directory durable.
func (d *Disk) SyncDir(at string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, _, err := d.find(at)
	if err != nil {
		return err
	}
	if err := d.step("syncdir", at); err != nil {
		return err
	}
	clear(n.syncedNames)
	maps.Copy(n.syncedNames, n.names)
	return nil
}

// List returns the names in a directory.
func (d *Disk) List(at string) ([]string, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, _, err := d.find(at)
	if err != nil {
		return nil, err
	}
	return slices.Sorted(maps.Keys(n.names)), nil
}

// file is an open file. It stays usable after its name is removed.
type file struct {
	disk   *Disk
	node   *node
	path   string
	closed bool
}

func (f *file) check() error {
	switch {
	case f.disk.cut:
		return ErrCut
	case f.closed:
		return fs.ErrClosed
	}
	return nil
}

func (f *file) ReadAt(p []byte, at int64) (int, error) {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	if err := f.check(); err != nil {
		return 0, err
	}
	return bytes.NewReader(f.node.data).ReadAt(p, at)
}

func (f *file) WriteAt(p []byte, at int64) (int, error) {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	if err := f.check(); err != nil {
		return 0, err
	}
	if err := f.disk.step("write", f.path); err != nil {
		return 0, err
	}

	end := at + int64(len(p))
	growth := end - int64(len(f.node.data))
	free := f.disk.capacity - used(f.disk.root)
	if growth > 0 && growth > free {
		return 0, &fs.PathError{Op: "write", Path: f.path, Err: syscall.ENOSPC}
	}
	if int64(len(f.node.data)) < end {
		f.node.data = append(f.node.data, make([]byte, end-int64(len(f.node.data)))...)
	}
	copy(f.node.data[at:end], p)
	return len(p), nil
}

func (f *file) Sync() error {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	if err := f.check(); err != nil {
		return err
	}
	if err := f.disk.step("sync", f.path); err != nil {
		return err
	}
	if err := f.node.nextSyncErr; err != nil {
		f.node.nextSyncErr = nil
		return err
	}
	f.node.syncedData = slices.Clone(f.node.data)
	return nil
}

func (f *file) Size() (int64, error) {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	return int64(len(f.node.data)), f.check()
}

func (f *file) Close() error {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	if f.closed {
		return fs.ErrClosed
	}
	f.closed = true
	return nil
}
