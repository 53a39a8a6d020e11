package salvage

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"

	"flotilla"
	"flotilla/internal/sys/fileutil"
)

// A disk needs no dry run if its free space is at least ampleTimes the size of the input, plus
// ampleBytes. The factor covers the worst case: a keyspace's file can hold a key seven times, a
// restore holds most of that twice, and the spool file and the archive hold it once each.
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

// baseBytes is the size of the state at which h begins.
func (h *history) baseBytes() int64 {
	switch {
	case h.diskState != nil:
		return int64(h.diskState.size)
	case h.snapshot != nil:
		return int64(h.snapshot.Header.BodyLength)
	}
	return 0
}

// checkSpace refuses a save that does not fit on the archive's disk.
//
// A save rebuilds each group from its history, which is a saved state (the base) and the log
// entries after it. It restores the base into a machine, whose files lie beside the archive, and
// applies the entries. It writes the resulting state to a temporary spool file, and copies that
// into the archive.
//
// The size of that state is hard to foresee, because one entry can delete most of it. An estimate
// would refuse some saves that do fit. So checkSpace decides only the clear cases by size: a
// keyspace's base alone does not fit, or the space is ample. It leaves the others to a dry run.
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

// measureSpace is the dry run. It rebuilds each group, and returns the most that job.write will
// have in dir at one time: the archive so far, the group's spool file and the machine's files. free
// is the free space before any of those exist.
func (j *job) measureSpace(ctx context.Context, dir string, free int64) (need int64, _ error) {
	var archived int64
	for _, h := range j.histories {
		var size byteCounter
		g, _ := j.catalog.FindGroup(h.group)
		if err := cmp.Or(j.writeState(ctx, &size, &g, h), context.Cause(ctx)); err != nil {
			return 0, fmt.Errorf("rebuild group %d on trial: %w", h.group, err)
		}
		left, err := j.cfg.FreeSpace(dir)
		if err != nil {
			return 0, err
		}
		archived += int64(size)
		// The spool file has the state once more, and the machine's files take free-left.
		need = max(need, archived+int64(size)+free-left)
	}
	return need, nil
}
