// Package scripttest tests the program as a process. It runs the scripts in testdata/script, and
// tests the shell scripts of the repository that start the program or the go tool.
package scripttest
