package byteio

import "io"

// CountingWriter writes to To, and counts in N the bytes that To has accepted.
type CountingWriter struct {
	To io.Writer
	N  int64
}

// Write implements io.Writer.
func (w *CountingWriter) Write(b []byte) (int, error) {
	n, err := w.To.Write(b)
	w.N += int64(n)
	return n, err
}
