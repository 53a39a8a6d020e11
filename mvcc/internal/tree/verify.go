package tree

import "os"

// Verify reads all entries below the key end in a file that nobody writes. It needs no permission to write.
func Verify(path string, end []byte) error {
	v, _, err := new(Pool).Load(path)
	if err != nil {
		return err
	}
	if v.File.fd, err = os.Open(path); err != nil {
		return err
	}
	defer v.File.fd.Close()
	r := Reader{Map: Map{Stored: v}, Once: true}
	r.Scan(nil, end, func(_, _ []byte) bool { return true })
	return r.Err
}
