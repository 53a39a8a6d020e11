package released

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"github.com/klauspost/compress/zstd"
)

// sizeRecord holds a file's true size in its header. The files of a log end in megabytes of zeros,
// which an archive leaves out, and Go's package tar writes no sparse files.
const sizeRecord = "FLOTILLA.size"

// Pack writes an archive of everything in dir.
func Pack(dir, archive string) error {
	var packed bytes.Buffer
	compressor, err := zstd.NewWriter(&packed, zstd.WithEncoderLevel(zstd.SpeedBestCompression))
	if err != nil {
		return err
	}
	w := tar.NewWriter(compressor)
	err = fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		h := &tar.Header{Typeflag: tar.TypeDir, Name: name, Mode: int64(info.Mode().Perm()), ModTime: info.ModTime()}
		var content []byte
		if !entry.IsDir() {
			content, err = os.ReadFile(filepath.Join(dir, name))
			if err != nil {
				return err
			}
			h.PAXRecords = map[string]string{sizeRecord: strconv.Itoa(len(content))}
			content = bytes.TrimRight(content, "\x00")
			h.Typeflag, h.Size = tar.TypeReg, int64(len(content))
		}
		if err := w.WriteHeader(h); err != nil {
			return err
		}
		_, err = w.Write(content)
		return err
	})
	if err := errors.Join(err, w.Close(), compressor.Close()); err != nil {
		return err
	}
	return os.WriteFile(archive, packed.Bytes(), 0o644)
}

// Unpack writes the files of an archive into dir, with their sizes, modes and times.
func Unpack(archive, dir string) error {
	packed, err := os.ReadFile(archive)
	if err != nil {
		return err
	}
	decompressor, err := zstd.NewReader(bytes.NewReader(packed), zstd.WithDecoderConcurrency(1))
	if err != nil {
		return err
	}
	defer decompressor.Close()
	for r := tar.NewReader(decompressor); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if err := unpackEntry(h, r, filepath.Join(dir, h.Name)); err != nil {
			return err
		}
	}
}

func unpackEntry(h *tar.Header, r io.Reader, path string) error {
	if h.Typeflag == tar.TypeDir {
		return os.Mkdir(path, fs.FileMode(h.Mode))
	}
	size, err := strconv.ParseInt(h.PAXRecords[sizeRecord], 10, 64)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, fs.FileMode(h.Mode))
	if err != nil {
		return err
	}
	_, err = io.Copy(f, r)
	return errors.Join(err, f.Truncate(size), f.Close(), os.Chtimes(path, h.ModTime, h.ModTime))
}
