//go:build unix

package fileutil

import (
	"io/fs"
	"syscall"
)

func ownerOf(info fs.FileInfo) account {
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		return account{int(st.Uid), int(st.Gid)}
	}
	return account{-1, -1}
}
