package snapshotstream

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"flotilla/raft/wire"
)

// partialFiles describes a partly received snapshot in the directory recv/. It consists of two
// files. The "part" has the bytes received so far. The "checkpoint" says how many of them are
// durable, so that the transfer can resume there.
type partialFiles struct {
	header                   Header
	checkpoint               checkpoint
	partPath, checkpointPath string
}

// dirContents lists the snapshot files that a node finds in its data directory when it starts. The
// function plan decides from it what to clean up.
//
// Each group has a directory for its snapshots. A snapshot file has a header, a body in chunks, and
// a trailer. Snapshots that are being received are in the directory recv/. The scan does not read
// the bodies.
//
// The scan distinguishes damage from other errors. A damaged file is listed, so that it can be
// cleaned up. A file that cannot be read because of an I/O error fails the scan, because it may
// be intact.
type dirContents struct {
	// snaps are the finished snapshots. A damaged one has Err set.
	snaps    []Listed
	temps    []string // files that were still being written when the process ended
	setAside []Listed // set aside earlier as damaged; only Group and Path are set
	partials []partialFiles
	orphans  []string // unusable files in recv/
}

// scanDir lists the snapshot files under paths, and reads their headers, trailers and checkpoints.
// It changes nothing, and ignores files that this package did not make.
func scanDir(files Files, paths layout) (dirContents, error) {
	var s dirContents
	groups, err := files.List(paths.snaps())
	if err != nil {
		return s, err
	}

	for _, name := range groups {
		g, ok := groupNumber(name)
		if !ok {
			continue
		}
		if err := s.scanGroup(files, paths, g); err != nil {
			return s, err
		}
	}
	err = s.scanReceived(files, paths)
	s.sort()
	return s, err
}

// scanGroup adds the files in the directory of group g to s.
func (s *dirContents) scanGroup(files Files, paths layout, g wire.GroupID) error {
	names, err := files.List(paths.group(g))
	if err != nil {
		return err
	}

	for _, name := range names {
		path := filepath.Join(paths.group(g), name)
		switch {
		case strings.HasSuffix(name, tmpSuffix):
			s.temps = append(s.temps, path)
		case strings.HasSuffix(name, badSuffix):
			s.setAside = append(s.setAside, Listed{Group: g, Path: path})
		case strings.HasSuffix(name, snapSuffix):
			h, err := peek(files, path)
			if err != nil && !errors.Is(err, ErrCorrupt) {
				// The file is unreadable or of a later version. It is not damaged, and must not be
				// set aside.
				return fmt.Errorf("%s: %w", path, err)
			}
			// The header must name the same group, index and term as the file's path.
			if err == nil && paths.file(&h, snapSuffix) != path {
				err = corrupt("header", HeaderLead, errors.New("of another file: "+stem(&h)))
			}
			s.snaps = append(s.snaps, Listed{Group: g, Path: path, Header: h, Err: err})
		}
	}
	return nil
}

// peek returns a file's header, and checks the file's length and trailer.
func peek(files Files, path string) (Header, error) {
	f, err := files.Open(path)
	if err != nil {
		return Header{}, err
	}
	defer f.Close()

	h, err := readFileHeader(f)
	if err != nil {
		return Header{}, err
	}

	switch size, err := f.Size(); {
	case err != nil:
		return Header{}, err
	case size != h.FileSize():
		return h, corrupt("file", uint64(size), ErrLength)
	}
	_, err = readFileTrailer(f, &h)
	return h, err
}

// isIOError reports whether err is an I/O error, as opposed to corruption or an unknown version.
func isIOError(err error) bool {
	return err != nil && !errors.Is(err, ErrCorrupt) && !errors.As(err, new(*VersionError))
}

// scanReceived adds the files in recv/ to s. A part or checkpoint counts as an orphan unless both
// exist and fit each other.
func (s *dirContents) scanReceived(files Files, paths layout) error {
	names, err := files.List(paths.received())
	if err != nil {
		return err
	}

	for _, name := range names {
		path := filepath.Join(paths.received(), name)
		suffix := filepath.Ext(name)
		switch base := strings.TrimSuffix(name, suffix); {
		case suffix == importSuffix:
			// An import that was interrupted cannot be resumed.
			s.temps = append(s.temps, path)
		case !isPartialName(base), suffix != partSuffix && suffix != checkpointSuffix:
			// not made by this package
		case !slices.Contains(names, base+partSuffix) || !slices.Contains(names, base+checkpointSuffix):
			s.orphans = append(s.orphans, path)
		case suffix == partSuffix:
			// Both files exist. Handle the pair once, when the loop reaches the part.
			checkpointPath := filepath.Join(paths.received(), base+checkpointSuffix)
			if err := s.addPair(files, paths, partialFiles{partPath: path, checkpointPath: checkpointPath}); err != nil {
				return err
			}
		}
	}
	return nil
}

// addPair reads a part and its checkpoint. It lists them as a partial snapshot if they fit together
// and have the name that the header implies, and otherwise as orphans.
func (s *dirContents) addPair(files Files, paths layout, pair partialFiles) error {
	usable, err := pair.read(files)
	if isIOError(err) {
		return err
	}
	if usable && paths.partial(&pair.header, partSuffix) == pair.partPath {
		s.partials = append(s.partials, pair)
	} else {
		s.orphans = append(s.orphans, pair.partPath, pair.checkpointPath)
	}
	return nil
}

// read fills in header and checkpoint, and reports whether the checkpoint fits the part.
func (s *partialFiles) read(files Files) (bool, error) {
	part, err := files.Open(s.partPath)
	if err != nil {
		return false, err
	}
	defer part.Close()

	s.header, err = readFileHeader(part)
	if err != nil {
		return false, err
	}

	file, err := files.Open(s.checkpointPath)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer file.Close()

	cp, ok, err := readCheckpoint(file)
	if err != nil || !ok {
		return false, err
	}

	s.checkpoint = cp
	// The checkpoint must be of this snapshot and lie on a chunk boundary. Its state is either
	// receiving or sealed. Sealed says that the part is complete, so such a checkpoint must cover
	// the whole body.
	return cp.id == s.header.ID &&
		s.header.Boundary(cp.offset) &&
		(cp.state == receiving || cp.offset == s.header.BodyLength), nil
}

// sort sorts the lists, so that the clean-up does not depend on the order of directory listings.
func (s *dirContents) sort() {
	slices.Sort(s.temps)
	slices.Sort(s.orphans)
	byPath := func(a, b Listed) int { return cmp.Compare(a.Path, b.Path) }
	slices.SortFunc(s.snaps, byPath)
	slices.SortFunc(s.setAside, byPath)
	slices.SortFunc(s.partials, func(a, b partialFiles) int {
		return cmp.Compare(a.partPath, b.partPath)
	})
}

// newerFirst compares two snapshots of one group, for sorting the newest first.
func newerFirst(a, b *Header) int {
	return cmp.Or(cmp.Compare(b.Index, a.Index), cmp.Compare(b.Term, a.Term))
}
