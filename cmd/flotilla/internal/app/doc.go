// Package app assembles the program: it lists the commands with their examples and groups, runs a
// command line, and prints its error. man.md is the manual page without its commands. The tests
// here check what holds for all commands, and run single ones in process.
package app
