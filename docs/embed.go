// Package docs holds the manual, so that the flotilla program can show it where there is no file
// system or internet to read it from. It is not internal only because go:embed cannot reach into
// another directory. The names of its pages may change with any release.
package docs

import "embed"

// Files holds the guide, the reference and their pictures.
//
//go:embed *.md *.png *.svg reference
var Files embed.FS
