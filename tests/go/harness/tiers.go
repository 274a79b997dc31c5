package harness

import "os"

// ByTier picks what CI does, or what the release check does, which sets RELEASE_CHECK=1. CI tests each guarantee. The release check adds
// repeats and bulk, and enforces the bounds on time that only an idle machine keeps.
func ByTier[T any](inCI, inReleaseCheck T) T {
	if os.Getenv("RELEASE_CHECK") == "1" {
		return inReleaseCheck
	}
	return inCI
}

// BoundsTime tells whether a test may fail because something took too long. Only the release check does that, and not with
// SHARED_MACHINE=1: on a busy machine, a bound is either flaky or so wide that it says nothing.
func BoundsTime() bool { return ByTier(false, os.Getenv("SHARED_MACHINE") != "1") }
