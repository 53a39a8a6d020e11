// Package boltfile reads a bbolt file that is no longer written, with bounded preads instead
// of mmap.
//
// bbolt checksums only its meta pages, so a truncated file or a flipped bit in a page pointer can
// crash it. Here both are errors. The package knows enough of format version 2 to visit all values:
// meta, branch and leaf pages, and buckets. Callers verify the values with their own checksums.
//
//	f, err := boltfile.Open(file, path)
//	root, ok, err := f.Bucket([]byte("j"))
//	w := boltfile.Walker{Use: func(key, value []byte, at boltfile.Place) error { ... }, Bad: ...}
//	err = w.Walk(root)
package boltfile
