// Package storage describes what an S3 server does besides storing objects: it throttles requests,
// it stamps each object, and its lifecycle rules expire and archive objects. Package bucket reports
// these things, and package backup acts on them.
package storage

import "errors"

// ErrThrottled says that the server asked for fewer requests for so long that a call gave up.
// Another kind of request would not help.
var ErrThrottled = errors.New("the bucket throttles requests")

// ErrEmpty says that a directory contains nothing in it. Its text follows the words "DIRECTORY is".
var ErrEmpty = errors.New("empty: it has no backup, or its volume is not mounted")
