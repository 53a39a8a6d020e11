package main

import (
	"os"

	"flotilla/cmd/flotilla/internal/app"
)

// version is what the program reports. A release build overrides it: -ldflags "-X
// main.version=v1.2.3".
var version = app.Release

func main() { os.Exit(app.Main(version)) }
