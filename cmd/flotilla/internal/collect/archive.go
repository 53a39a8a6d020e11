package collect

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"flotilla/internal/util/textutil"
	"flotilla/server/bundle"
)

// maxFile is the largest size that a file from a node may have after decompression. It is several
// times the size of the status report of the largest cluster.
const maxFile = 64 << 20

// Manifest lists the files that a debug bundle contains, and what could not be collected. It is
// stored in the bundle as manifest.json.
type Manifest struct {
	Time time.Time `json:"time"`
	// Program is the version of the flotilla program that has collected the files.
	Program string   `json:"program"`
	Files   []string `json:"files"`
	Missing []Gap    `json:"missing"`
}

// Gap describes a file, a node or an endpoint that is missing from the bundle, and gives
// the reason.
type Gap struct {
	What string `json:"what"`
	Why  string `json:"why"`
}

// archive writes a debug bundle, which is a gzipped tar file with diagnostic files from the nodes.
// A file that cannot be had does not fail the bundle, but is listed as missing in the manifest,
// which close writes last.
//
// Each file is decompressed and written under mu as it arrives, so only one uncompressed file is in
// memory at a time. An archive is safe for concurrent use.
type archive struct {
	mu       sync.Mutex
	zip      *gzip.Writer
	tar      *tar.Writer
	manifest Manifest
	err      error // the first error from writing to tar; close returns it
}

func newArchive(w io.Writer, program string) *archive {
	zip := gzip.NewWriter(w)
	return &archive{
		zip: zip,
		tar: tar.NewWriter(zip),
		manifest: Manifest{
			Time:    time.Now().UTC().Truncate(time.Second),
			Program: program,
			Missing: []Gap{},
		},
	}
}

// Name returns the name of the folder that holds all files in a bundle collected at the given time.
func Name(at time.Time) string { return "flotilla-debug-" + at.UTC().Format("20060102T150405Z") }

// addMissing lists what as missing in the manifest, with the reason why.
func (a *archive) addMissing(what string, why error) {
	a.add(what, func() ([]byte, error) { return nil, why })
}

// addJSON adds a file that has v as JSON, with secrets removed.
func (a *archive) addJSON(name string, v any) {
	a.add(name, func() ([]byte, error) { return bundle.RedactedJSON(v) })
}

// addPacked adds a file whose content arrived gzipped.
func (a *archive) addPacked(name string, packed []byte) {
	a.add(name, func() ([]byte, error) {
		z, err := gzip.NewReader(bytes.NewReader(packed))
		if err != nil {
			return nil, err
		}
		content, err := io.ReadAll(io.LimitReader(z, maxFile+1))
		if len(content) > maxFile {
			return nil, fmt.Errorf("it has more than %d bytes", maxFile)
		}
		return content, err
	})
}

// add calls read, and adds its result as a file with the given name. If read fails, the manifest
// lists the file as missing instead.
func (a *archive) add(name string, read func() ([]byte, error)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	content, err := read()
	if err != nil {
		a.manifest.Missing = append(a.manifest.Missing, Gap{What: name, Why: textutil.Redact(err.Error())})
		return
	}

	indented := new(bytes.Buffer)
	if strings.HasSuffix(name, ".json") && json.Indent(indented, content, "", " ") == nil {
		content = indented.Bytes()
	}

	header := tar.Header{
		Name:    Name(a.manifest.Time) + "/" + name,
		Mode:    0o600,
		Size:    int64(len(content)),
		ModTime: a.manifest.Time,
	}
	a.err = cmp.Or(a.err, a.tar.WriteHeader(&header))
	if a.err == nil {
		_, a.err = a.tar.Write(content)
	}
	a.manifest.Files = append(a.manifest.Files, name)
}

// close adds the manifest and finishes the archive. It must follow all other calls.
func (a *archive) close() (Manifest, error) {
	slices.Sort(a.manifest.Files)
	slices.SortFunc(a.manifest.Missing, func(x, y Gap) int {
		return strings.Compare(x.What, y.What)
	})
	a.addJSON("manifest.json", a.manifest)
	return a.manifest, cmp.Or(a.err, a.tar.Close(), a.zip.Close())
}
