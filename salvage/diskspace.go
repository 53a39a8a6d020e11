package salvage

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"

	"flotilla"
	"flotilla/internal/sys/fileutil"
)

// A save certainly fits if the free space is at least ampleTimes the size of its input, plus
// ampleBytes. checkSpace then needs no dry run.
//
// The factor covers the worst case, in which the data consists of long keys. A keyspace's file can
// hold a key seven times. While that file is being built, most of it exists twice, which makes 14.
// The temporary spool file and the archive hold the key once each, which makes 16.
const (
	ampleTimes = 16
	ampleBytes = 1 << 20
)

// byteCounter counts the bytes that are written to it.
type byteCounter int64

func (c *byteCounter) Write(b []byte) (int, error) {
	*c += byteCounter(len(b))
	return len(b), nil
}

// baseBytes returns the size of the saved state with which the history h begins. That is the state
// in a replica's file, or else a snapshot. It returns 0 if h begins with an empty state.
func (h *history) baseBytes() int64 {
	switch {
	case h.diskState != nil:
		return int64(h.diskState.size)
	case h.snapshot != nil:
		return int64(h.snapshot.Header.BodyLength)
	}
	return 0
}

// checkSpace returns an error if the save would not fit on the archive's disk.
//
// A save rebuilds each group from its history, which is a saved state (the base) and the log
// entries after it. It restores the base into a state machine, whose files lie beside the archive,
// and applies the entries. It writes the resulting state to a temporary spool file, and copies that
// into the archive.
//
// The size of that state is hard to foresee, because one entry can delete most of it. An estimate
// would refuse some saves that do fit. So checkSpace decides only two clear cases by size: a
// keyspace's base alone does not fit, or the space is ample. In all other cases it makes a dry run
// (measureSpace).
func (j *job) checkSpace(ctx context.Context) error {
	if j.cfg.FreeSpace == nil {
		return nil
	}
	dir := filepath.Dir(j.cfg.Archive)
	free, err := j.cfg.FreeSpace(dir)
	if err != nil {
		return nil // if the directory is unusable, creating the archive will say why
	}

	var input int64
	for _, h := range j.histories {
		base := h.baseBytes()
		// A group with a name is a keyspace, whose machine keeps the base in a file.
		if base > free && j.catalog.NameOf(h.group) != "" {
			return fmt.Errorf("for the scratch copy of group %d alone: %w",
				h.group, &fileutil.LowSpaceError{Dir: dir, Free: free, Need: base})
		}
		input += base
		err := h.replay(ctx, func(batch []flotilla.Command) error {
			for _, c := range batch {
				input += int64(len(c.Data))
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("group %d: %w", h.group, err)
		}
	}

	if free >= ampleTimes*input+ampleBytes {
		return nil
	}
	need, err := j.measureSpace(ctx, dir, free)
	if err == nil && need > free {
		return &fileutil.LowSpaceError{Dir: dir, Free: free, Need: need}
	}
	return err
}

// measureSpace is the dry run. It rebuilds each group, but only counts the bytes of its state. It
// returns the most space that the real save will take in dir at one time: the archive so far, the
// group's spool file and the machine's files. free is the free space before any of those exist.
func (j *job) measureSpace(ctx context.Context, dir string, free int64) (need int64, _ error) {
	var archived int64
	for _, h := range j.histories {
		var size byteCounter
		g, _ := j.catalog.FindGroup(h.group)
		if err := cmp.Or(j.writeState(ctx, &size, &g, h), context.Cause(ctx)); err != nil {
			return 0, fmt.Errorf("test the rebuild of group %d: %w", h.group, err)
		}
		left, err := j.cfg.FreeSpace(dir)
		if err != nil {
			return 0, err
		}
		archived += int64(size)
		// The spool file holds the group's state a second time. The machine's files take as much as
		// the free space has shrunk, which is free minus left.
		need = max(need, archived+int64(size)+free-left)
	}
	return need, nil
}
