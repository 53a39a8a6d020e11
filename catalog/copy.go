package catalog

import "errors"

// WriteCopy durably writes a new catalog file at path that holds view, with its node's identity.
// The offline commands can read it. No node must be started on it.
func WriteCopy(path string, view *View) error {
	c, err := Open(path, Options{})
	if err != nil {
		return err
	}
	return errors.Join(c.storeFirstView("copy catalog", *view), c.Close())
}
