package machinestate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// copyStepBytes is how much of a file is copied between two looks at the context.
const copyStepBytes = 4 << 20

// Copy durably copies the group's directory to the path target. No machine may be open on it. Files
// that target has already are left as they are, so the caller may have linked them.
//
// It refuses a symbolic link, since the copy would lack that part of the state, and a machine that
// is opened on the copy would write to the original.
func (d Directories) Copy(ctx context.Context, id wire.GroupID, target string) error {
	var made []string
	err := d.Walk(id, func(relative string, info fs.FileInfo) error {
		from, to := filepath.Join(d.Path(id), relative), filepath.Join(target, relative)
		switch {
		case info.IsDir():
			made = append(made, to)
			return fileutil.MkdirAll(to)
		case info.Mode().IsRegular():
			return copyFile(ctx, from, to)
		case info.Mode()&fs.ModeSymlink != 0:
			return fmt.Errorf("%s is a symbolic link: a machine must keep all of its state in its directory", from)
		}
		return nil // a socket or a pipe holds no state
	})
	if err != nil {
		return err
	}
	for _, dir := range slices.Backward(made) {
		if err := fileutil.SyncDir(dir); err != nil {
			return err
		}
	}
	return nil
}

func copyFile(ctx context.Context, fromPath, toPath string) (err error) {
	to, err := fileutil.OpenFile(toPath, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, to.Close()) }()
	from, err := os.Open(fromPath)
	if err != nil {
		return err
	}
	defer from.Close() // it is only read

	for ctx.Err() == nil {
		if _, err := io.CopyN(to, from, copyStepBytes); err == io.EOF {
			return to.Sync()
		} else if err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}
