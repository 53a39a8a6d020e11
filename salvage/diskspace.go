package salvage

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"

	"flotilla"
	"flotilla/internal/sys/fileutil"
)

// A disk with ampleTimes the input and ampleBytes more needs no dry run. A keyspace's file can have
// a key seven times, a restore has most of that twice, and the spool and the archive have it
// once each.
const (
	ampleTimes = 16
	ampleBytes = 1 << 20
)

// byteCounter counts the bytes that are written to it.
type byteCounter int64

func (t *byteCounter) Write(b []byte) (int, error) {
	*t += byteCounter(len(b))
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

// checkSpace refuses a save that does not fit. One entry of a log can remove most of a state, so an
// estimate would refuse some that do. It therefore decides only the clear cases, and leaves the
// others to a dry run.
func (j *job) checkSpace(ctx context.Context) error {
	if j.cfg.FreeSpace == nil {
		return nil
	}
	dir := filepath.Dir(j.cfg.Archive)
	free, err := j.cfg.FreeSpace(dir)
	if err != nil {
		return nil // if the directory is of no use, the creation of the archive says why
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

// measureSpace rebuilds each group, and returns the most that write will have in dir at once: the
// archive so far, the spool and the machine's files. free is the space before any of those.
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
		need = max(need, archived+int64(size)+free-left)
	}
	return need, nil
}
