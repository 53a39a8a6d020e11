// Package agetest makes the keys with which tests encrypt a backup.
package agetest

import "filippo.io/age"

// NewIdentity returns an X25519 key. The library deprecates that kind, but existing backups are
// encrypted to it, so the tests use it.
func NewIdentity() (*age.X25519Identity, error) {
	//lint:ignore SA1019 see above
	return age.GenerateX25519Identity()
}
