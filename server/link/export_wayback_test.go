//go:build integration

package link

// AwaitReplacement lets a test begin the wait as late as it likes.
var AwaitReplacement = (*Manager).awaitReplacement
