// Package counting has a writer that counts the bytes that pass through it.
package counting

import "io"

// Writer writes to To. N is how many bytes that has taken.
type Writer struct {
	To io.Writer
	N  int64
}

// Write implements io.Writer.
func (w *Writer) Write(b []byte) (int, error) {
	n, err := w.To.Write(b)
	w.N += int64(n)
	return n, err
}
