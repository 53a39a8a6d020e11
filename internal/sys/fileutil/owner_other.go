//go:build !unix

package fileutil

import "io/fs"

// ownerOf returns nobody: files have no numeric owner here.
func ownerOf(fs.FileInfo) account { return account{-1, -1} }
