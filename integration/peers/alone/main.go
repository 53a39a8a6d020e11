// Command alone is peers without the other systems, which take minutes to compile.
package main

import (
	"flotilla/integration/peers/bench"
	"flotilla/integration/peers/system/ours"
)

func main() { bench.Main(ours.System) }
