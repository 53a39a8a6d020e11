package byteio

import "io"

// CountingWriter writes to To. N is how many bytes that has taken.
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
