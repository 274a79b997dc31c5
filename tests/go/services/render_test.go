package services

import (
	"encoding/hex"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/time/rate"

	. "quorate/tests/harness"
)

func TestATemplateIsCheckedRenamedAndReloaded(t *testing.T) {
	s := newScene(t)
	s.write("t.j2", `{{ keys.size }}{% for it in instances("app/web") %} {{ it.address }}{% endfor %}`+"\n")
	s.write("out.cfg", "by hand")
	Must(t, os.Chmod(s.path("out.cfg"), 0o640))
	words := []string{"render", "app", "--template=t.j2", "--to=out.cfg", `--check=! grep bad "$RENDERED"`, "--reload=cat out.cfg >> reloads"}

	p := s.start(words...)
	p.says("undefined value", 1)
	s.holds("out.cfg", "by hand")
	s.run(1, "another process renders the same files", words...)

	s.put("app/size", "1", "app/web/a", `{"Addr":"10.0.0.1:80"}`, "app2/size", "other")
	s.awaitFile("reloads", "1 10.0.0.1:80\n")
	s.put("app/unused", "x")
	s.put("app/size", "bad")
	p.says("--check refuses", 1)
	s.holds("out.cfg", "1 10.0.0.1:80\n")

	s.put("app/size", "2")
	s.awaitFile("reloads", "1 10.0.0.1:80\n2 10.0.0.1:80\n")
	if found, _ := os.Stat(s.path("out.cfg")); found.Mode() != 0o640 {
		t.Errorf("the mode is %v", found.Mode())
	}

	// A signal that came before the end of the reload would leave it due.
	Eventually(t, ReadyLimit, "the end of the reload", func() error {
		if due, _ := filepath.Glob(s.path(".quorate-render-*/reload")); len(due) > 0 {
			return Wanted("%v", due)
		}
		return nil
	})
	p.Process.Signal(syscall.SIGTERM)
	p.endsWith(0, "")
	s.run(0, "", append(words, "--once")...)
	s.holds("reloads", "1 10.0.0.1:80\n2 10.0.0.1:80\n")
	s.run(0, "2 10.0.0.1:80\n", "render", "app/", "--template=t.j2", "--once")
}

func TestAReloadThatFailedOrWasKilledIsRepeated(t *testing.T) {
	s := newScene(t)
	s.put("app/a", "1")
	s.run(1, "--reload failed: exit status 1", "render", "app", "--to-folder=out", "--reload=false", "--once")

	p := s.start("render", "app", "--to-folder=out", "--reload=echo reloading; sleep 600")
	p.says("reloading", 1)
	p.kill()

	for range 2 {
		s.run(0, "", "render", "app", "--to-folder=out", "--reload=echo done >> reloads", "--once")
	}
	s.holds("out/a", "1", "reloads", "done\n")
}

func TestAFolderHoldsOnlyItsKeysAndSparesOtherFiles(t *testing.T) {
	s := newScene(t)
	s.write("out/foreign", "mine")
	s.write("out/same", "same")
	s.write("out/shared/foreign", "mine")
	s.write("outside/file", "mine")
	Must(t, os.Symlink(s.path("outside"), s.path("out/link")))
	Must(t, os.Symlink(s.path("outside/file"), s.path("out/file-link")))
	once := func(code int, text string) {
		t.Helper()
		s.run(code, text, "render", "app", "--to-folder=out", "--once")
	}

	s.put("app/a", "\x00\xff", "app/d/e/f", "deep", "app/d/", "", "app/shared/x", "x", "app/same", "same")
	once(0, "wrote")
	s.holds("out/a", "\x00\xff", "out/d/e/f", "deep", "out/shared/x", "x")

	for _, key := range []string{"../outside/file", "/" + s.path("outside/file"), "d/../../outside/file", "link/file", "link/new", "file-link", "foreign", "shared",
		"a/b", "d", "nul\x00", ".quorate-render-x/written", strings.Repeat("n", 256)} {
		s.put("app/"+key, "theirs", "app/z", key)
		once(1, "is skipped")
		s.holds("outside/file", "mine", "outside/new", absent, "out/foreign", "mine", "out/z", key, "out/a", "\x00\xff", "out/d/e/f", "deep")
		_, err := s.client.Delete(t.Context(), "app/"+key)
		Must(t, err)
	}

	// A file becomes a directory, and a directory becomes a file.
	s.delete("app/a")
	s.delete("app/d")
	s.put("app/a/b", "below", "app/d", "flat")
	once(0, "removed")
	s.holds("out/a/b", "below", "out/d", "flat")

	s.put("other/o", "o")
	s.run(0, "", "render", "other", "--to-folder=out", "--once")
	s.delete("app/")
	once(0, "removed")
	s.holds("out/d", absent, "out/shared/x", absent, "out/foreign", "mine", "out/same", absent, "out/shared/foreign", "mine", "out/o", "o")
	if _, err := os.Stat(s.path("out/a")); err == nil {
		t.Error("an empty folder stays")
	}
}

func TestEveryRoundShowsOneRevision(t *testing.T) {
	s := newScene(t)
	s.put("app/a", "0", "app/b", "0")
	p := s.start("render", "app", "--to-folder=out", `--check=cmp "$RENDERED/a" "$RENDERED/b"`, "--reload=cmp out/a out/b", "--wait=20ms")
	last := ""
	for number := 1; strings.Count(p.said.Text(), "out/b") < 5 && number < 100_000; number++ {
		last = fmt.Sprint(number)
		s.put("app/a", last, "app/b", last)
	}
	s.awaitFile("out/b", last)
	if strings.Contains(p.said.Text(), "Error") {
		t.Error(p.said.Text())
	}
}

func TestRenderSurvivesOutagesAndCompactions(t *testing.T) {
	s := newScene(t)
	restart := func() {
		s.server.Start(s.server.Name+"="+s.server.PeerURL, "new")
		s.server.AwaitReady()
	}
	s.put("app/a", "1", "app/gone", "1")
	s.server.Kill()
	p := s.start("render", "app", "--to-folder=out", "--command-timeout=100ms")
	p.says("waiting", 1)
	restart()
	s.awaitFile("out/gone", "1")

	// The process misses the changes, and they are compacted before it connects again.
	p.Process.Signal(syscall.SIGSTOP)
	s.server.Kill()
	restart()
	s.client = Client(t, s.server)
	s.delete("app/gone")
	s.put("app/a", "2")
	_, err := s.client.Compact(t.Context(), s.put("other", ""))
	Must(t, err)

	p.Process.Signal(syscall.SIGCONT)
	s.awaitFile("out/a", "2")
	s.holds("out/gone", absent)
}

// A cluster that begins again from older data has smaller revisions than the watch waits for.
func TestRenderAndObserveFollowAClusterThatWentBack(t *testing.T) {
	s := newScene(t)
	s.put("app/a", "older")
	older := s.copyData()
	for range 20 {
		s.put("app/a", "old", "app/gone", "old")
	}
	s.start("render", "app", "--to-folder=out")
	observer := s.start("observe", "app/")
	s.put("app/last", "old")
	s.awaitFile("out/last", "old")
	observer.says("app/last", 1)
	s.put("app/last", "watched")
	s.awaitFile("out/last", "watched")
	observer.says("watched", 1)

	s.returnWith(older)
	s.put("app/a", "new")
	s.awaitFile("out/a", "new")
	s.holds("out/gone", absent)
	observer.says("new", 1)
}

func TestAFolderAdoptsEqualFilesSparesChangedOnesAndComesBack(t *testing.T) {
	s := newScene(t)
	s.write("out/equal", "1")
	s.put("app/equal", "1", "app/changed", "1")
	s.start("render", "app", "--to-folder=out")
	s.awaitFile("out/changed", "1")

	s.write("out/changed", "mine")
	s.delete("app/changed")
	s.put("app/equal", "2", "app/changed/below", "2")
	s.awaitFile("out/equal", "2")
	s.holds("out/changed", "mine")

	Must(t, os.Rename(s.path("out"), s.path("old")))
	s.put("app/equal", "3")
	s.awaitFile("out/equal", "3")
	s.run(1, "another process renders the same files", "render", "app", "--to-folder=out", "--once")
}

func TestAFileKeepsItsAccessControlList(t *testing.T) {
	s := newScene(t)
	s.write("t.j2", "new")
	s.write("out", "old")
	// Version 2, then: the owner may read and write, user 65534 may read, the group nothing, the mask is read, others nothing.
	list, _ := hex.DecodeString("02000000" + "01000600ffffffff" + "02000400feff0000" + "04000000ffffffff" + "10000400ffffffff" + "20000000ffffffff")
	Must(t, syscall.Setxattr(s.path("out"), "system.posix_acl_access", list, 0))

	s.run(0, "wrote", "render", "app", "--template=t.j2", "--to=out", "--once")
	kept := make([]byte, len(list))
	if _, err := syscall.Getxattr(s.path("out"), "system.posix_acl_access", kept); err != nil || string(kept) != string(list) {
		t.Errorf("%x, %v", kept, err)
	}
}

func TestRenderFollowsLinksAndRepairsFilesWithoutAChangeOfKeys(t *testing.T) {
	s := newScene(t)
	s.put("app/a", "1")
	s.write("t.j2", "{{ keys.a }}")
	for _, folder := range []string{"old", "new"} {
		Must(t, os.Mkdir(s.path(folder), 0o755))
	}
	Must(t, os.Symlink("old", s.path("current")))
	Must(t, os.Symlink("end", s.path("link")))
	for _, target := range []string{"--to-folder=current", "--to-folder=plain", "--template=t.j2 --to=current/file", "--template=t.j2 --to=link"} {
		s.start(append([]string{"render", "app"}, strings.Fields(target)...)...).says("wrote", 1)
	}

	Must(t, os.Symlink("new", s.path("next")))
	Must(t, os.Rename(s.path("next"), s.path("current")))
	Must(t, os.Remove(s.path("end")))
	s.write("plain/a", "by hand")
	for _, file := range []string{"new/a", "new/file", "end", "plain/a"} {
		s.awaitFile(file, "1")
	}
}

// The line carries 200 KB a second, so the read after the outage takes longer than the pause between two rounds.
func TestRenderCatchesUpOverASlowLine(t *testing.T) {
	s := newScene(t)
	var isSlow atomic.Bool
	line := rate.NewLimiter(200_000, 64<<10)
	relay := s.relay(func([]byte) {}, func(piece []byte) {
		if isSlow.Load() {
			line.WaitN(t.Context(), len(piece))
		}
	})
	s.put("app/large", strings.Repeat("x", 1_400_000), "app/v", "1")
	p := s.prepare("render", "app", "--to-folder=out")
	p.Args[3] = relay
	p.launch()
	s.awaitFile("out/v", "1")
	s.put("app/v", "2")
	s.awaitFile("out/v", "2")

	isSlow.Store(true)
	s.server.Kill()
	s.server.Start(s.server.Name+"="+s.server.PeerURL, "new")
	s.server.AwaitReady()
	s.client = Client(t, s.server)
	s.put("app/v", "3")
	s.awaitFile("out/v", "3")
}

// The answer to the first probe waits behind the events for longer than its limit.
func TestEventsOnASlowLineAreNoOutage(t *testing.T) {
	s := newScene(t)
	line := rate.NewLimiter(200_000, 64<<10)
	p := s.prepare("render", "app", "--to-folder=out")
	var copies atomic.Int32
	p.Args[3] = s.relay(func([]byte) {}, func(piece []byte) {
		copies.Add(int32(strings.Count(string(piece), "app/first")))
		line.WaitN(t.Context(), len(piece))
	})
	s.put("app/v", "1")
	p.launch()
	s.awaitFile("out/v", "1")

	s.put("app/first", "1")
	for _, key := range []string{"app/a", "app/b", "app/c"} {
		s.put(key, strings.Repeat("x", 900_000))
	}
	s.put("app/v", "2")
	s.awaitFile("out/v", "2")
	if copies.Load() > 1 {
		t.Error("the keys were read again")
	}
}

func TestAFileThatCannotBeMovedInChangesNoOther(t *testing.T) {
	s := newScene(t)
	s.put("app/a", "1", "app/gone", "1")
	s.run(0, "", "render", "app", "--to-folder=out", "--once")
	Must(t, os.Mkdir(s.path("out/m"), 0o755))
	Must(t, syscall.Mount("none", s.path("out/m"), "tmpfs", 0, ""))
	t.Cleanup(func() { syscall.Unmount(s.path("out/m"), syscall.MNT_DETACH) })

	s.put("app/a", "2", "app/m/x", "2")
	s.delete("app/gone")
	s.run(1, "m/x", "render", "app", "--to-folder=out", "--once")
	s.holds("out/a", "1", "out/gone", "1")
}

func TestACheckFindsTheNeighboursOfTheNewFiles(t *testing.T) {
	s := newScene(t)
	s.put("app/d/a", "1", "app/e/gone", "1")
	s.write("t.j2", "new")
	s.write("out/d/mime.types", "")
	words := []string{"render", "app", "--template=t.j2", "--to=out/d/n.conf", "--once"}
	s.run(1, "--check refuses", append(words, "--check=false")...)
	if left, _ := filepath.Glob(s.path("out/d/*.conf")); len(left) > 0 {
		t.Errorf("a refused file stays: %v", left)
	}
	s.run(0, "mime.types\n", append(words, `--check=test "${RENDERED##*.}" = conf && ls "${RENDERED%/*}"`)...)

	s.run(0, "", "render", "app", "--to-folder=out", "--once")
	s.delete("app/e/")
	s.run(0, "d d/a d/mime.types d/n.conf\n", "render", "app", "--to-folder=out", "--once", `--check=cd "$RENDERED"; echo * */*`)
}

func TestACheckFollowsLinksToTheNewFiles(t *testing.T) {
	s := newScene(t)
	s.write("out/enabled/README", "")
	Must(t, os.Symlink("../available/a", s.path("out/enabled/a")))
	words := []string{"render", "app", "--to-folder=out", "--once", `--check=grep good "$RENDERED/enabled/a"`}

	s.put("app/available/a", "good")
	s.run(0, "wrote", words...)
	s.put("app/available/a", "bad")
	s.run(1, "--check refuses", words...)

	s.run(0, "wrote", "render", "app", "--to-folder=out", "--once", `--check=echo changed > "$RENDERED/enabled/README"`)
	s.holds("out/enabled/README", "")
}

func TestAPrivateFolderOutlastsItsKeys(t *testing.T) {
	s := newScene(t)
	words := []string{"render", "app", "--to-folder=out", "--once"}
	s.put("app/private/a", "1")
	s.run(0, "wrote", words...)
	Must(t, os.Chmod(s.path("out/private"), 0o700))

	s.delete("app/")
	s.run(0, "removed", words...)
	s.put("app/private/a", "1")
	s.run(0, "wrote", words...)
	if found, _ := os.Stat(s.path("out/private")); found.Mode().Perm() != 0o700 {
		t.Errorf("the folder has the mode %v", found.Mode())
	}
}

func TestPruneTakesOverAFolder(t *testing.T) {
	s := newScene(t)
	for _, name := range []string{"a", "old/key", ".git/HEAD"} {
		s.write("out/"+name, "theirs")
	}
	words := []string{"render", "app", "--to-folder=out", "--prune", "--once"}
	s.run(0, "", words...)
	s.put("app//unusable", "1")
	s.run(1, "is skipped", words...)
	s.holds("out/old/key", "theirs")

	s.delete("app/")
	s.put("app/a", "1")
	s.run(0, "removed", words...)
	s.holds("out/a", "1", "out/old/key", absent, "out/.git/HEAD", "theirs")

	s.run(0, "", "render", "other", "--to-folder=out", "--once")
	s.run(1, "another render command writes there", words...)
}

func TestAFileComesBackWithItsMode(t *testing.T) {
	s := newScene(t)
	s.write("t.j2", "{{ keys.a | default('') }}")
	for file, target := range map[string]string{"out/a": "--to-folder=out", "file": "--template=t.j2 --to=file"} {
		words := strings.Fields("render app --once " + target)
		gives := func(mode os.FileMode, flags ...string) {
			t.Helper()
			s.put("app/a", "1")
			s.run(0, "wrote", append(words, flags...)...)
			if found, _ := os.Stat(s.path(file)); found.Mode() != mode {
				t.Fatalf("%s has the mode %v, not %v", file, found.Mode(), mode)
			}
		}
		gives(0o640, "--mode=640")
		gives(0o440, "--mode=0440")

		Must(t, os.Chmod(s.path(file), 0o600))
		s.delete("app/a")
		s.run(0, "", words...)
		Must(t, os.RemoveAll(s.path(file)))
		gives(0o600)
	}
}

func TestChangesWaitForTheQuietPeriodOrAHangup(t *testing.T) {
	s := newScene(t)
	s.put("app/a", "first")
	s.write("t.j2", "{{ env.ROLE }}={{ keys.a }} ")
	p := s.prepare("render", "app", "--template=t.j2", "--to=out", "--wait=1h", "--reload=cat out >> reloads")
	p.Env = append(os.Environ(), "ROLE=web")
	p.launch()
	s.start("render", "app", "--to-folder=prompt", "--wait=0")
	s.awaitFile("reloads", "web=first ")

	for number := range 30 {
		s.put("app/a", fmt.Sprint(number))
		s.awaitFile("prompt/a", fmt.Sprint(number))
	}
	s.holds("reloads", "web=first ")

	Eventually(t, ReadyLimit, "a round at SIGHUP", func() error {
		p.Process.Signal(syscall.SIGHUP)
		if !strings.HasSuffix(s.read("reloads"), "web=29 ") {
			return Wanted("%s", p.said.Text())
		}
		return nil
	})
}

// Traefik loads every file below its directory that has the right extension, also a hidden one.
func TestUncheckedContentStaysOutOfTheServicesDirectory(t *testing.T) {
	s := newScene(t)
	s.write("t.j2", `{{ keys["a.yml"] }}`)
	s.write("common/included", "")
	s.write("out/a.yml", "good")
	s.put("app/a.yml", "good")
	s.run(0, "", "render", "app", "--to-folder=out", "--once")

	s.put("app/a.yml", "refused")
	for target, file := range map[string]string{"--to-folder=out": "$RENDERED/a.yml", "--template=t.j2 --to=out/a.yml": "$RENDERED"} {
		check := fmt.Sprintf(`--check=f="%s"; echo "$f" > path; grep -q refused "$f" && test -e "${f%%/*}/../common/included" &&
			! grep -R refused out && exit 7`, file)
		s.run(1, "exit status 7", append(strings.Fields("render app --once "+target), check)...)
		if left, _ := exec.Command("grep", "-R", "refused", s.path("out"), strings.TrimSpace(s.read("path"))).Output(); len(left) > 0 {
			t.Errorf("%s leaves %s", target, left)
		}
	}
}

func TestAnEmptyTemplateKeepsTheFile(t *testing.T) {
	s := newScene(t)
	s.write("t.j2", "good")
	p := s.start("render", "app", "--template=t.j2", "--to=out")
	s.awaitFile("out", "good")
	s.write("t.j2", "")
	s.put("app/a", "1")
	p.says("is empty", 1)
	s.holds("out", "good")
}

func TestATemplateWithoutBoundsEndsInAnError(t *testing.T) {
	const memory = "too much memory, or is nested too deeply"
	repeated := func(step string) string {
		return "{% set n = namespace(a='x') %}{% for _ in range(99999) %}" + step + "{% endfor %}{{ n.a }}"
	}
	var values strings.Builder
	for number := range 40 {
		fmt.Fprintf(&values, "{%% set v%d = keys.letter * 100000000 %%}", number)
	}

	s := newScene(t)
	s.put("app/letter", "x")
	for _, each := range [][2]string{
		{values.String(), memory},
		{repeated("{% set n.a = n.a ~ n.a %}"), memory},
		{repeated("{% set n.a = [[[[n.a]]]] %}"), memory},
		{"{{ keys.letter" + strings.Repeat(" | upper", 200_000) + " }}", memory},
		{repeated(strings.Repeat("x", 1_400)), "more than 128 MiB"},
	} {
		s.write("t.j2", each[0])
		s.run(1, each[1], "render", "app", "--template=t.j2", "--once")
	}

	// A lower limit of the caller stays, and spares this test the whole time.
	s.write("t.j2", repeated("{% for _ in range(99999) %}{% for _ in range(99999) %}{% endfor %}{% endfor %}"))
	endless := s.prepare("render", "app", "--template=t.j2", "--once")
	endless.Args = append([]string{"bash", "-c", `ulimit -S -t 2; exec -a quorate "$0" "$@"`, endless.Path}, endless.Args[1:]...)
	endless.Path = "/bin/bash"
	endless.launch().endsWith(1, "takes too much time")
}

func TestAMountedFileIsOverwritten(t *testing.T) {
	s := newScene(t)
	mount := func(source, target string, flags uintptr) {
		Must(t, syscall.Mount(s.path(source), s.path(target), "", syscall.MS_BIND|flags, ""))
		t.Cleanup(func() { syscall.Unmount(s.path(target), syscall.MNT_DETACH) })
	}
	s.write("t.j2", "{{ keys.a }}")
	s.write("host", "1")
	s.write("an out/a", "")
	s.write("read-only/a", "")
	mount("read-only", "read-only", 0)
	mount("read-only", "read-only", syscall.MS_REMOUNT|syscall.MS_RDONLY)
	mount("host", "an out/a", 0)
	mount("host", "read-only/a", 0)
	s.put("app/a", "1")
	s.run(0, "", "render", "app", "--once", "--to-folder=an out")

	for value, target := range map[string][]string{"the longest": {"--template=t.j2", "--to=an out/a"}, "longer": {"--to-folder=an out"},
		"short": {"--template=t.j2", "--to=read-only/a"}} {
		s.put("app/a", value)
		p := s.prepare(append([]string{"render", "app", "--once", "--check=true"}, target...)...)
		p.Env = append(os.Environ(), "TMPDIR="+t.TempDir())
		p.launch().endsWith(0, "wrote")
		s.holds("host", value)
	}
}

func TestTheCopyForTheCheckIsInSharedMemoryIfTMPDIRIsUnfit(t *testing.T) {
	s := newScene(t)
	s.write("out/foreign", "mine")
	elsewhere := t.TempDir()

	for temporary, place := range map[string]string{elsewhere: elsewhere, s.path("absent"): "/dev/shm", s.path("out"): "/dev/shm"} {
		s.put("app/a", temporary)
		p := s.prepare("render", "app", "--once", "--to-folder=out", `--check=case $RENDERED in "$PLACE"/*) ;; *) false;; esac`)
		p.Env = append(os.Environ(), "TMPDIR="+temporary, "PLACE="+place)
		p.launch().endsWith(0, "wrote")
		s.holds("out/a", temporary)
	}
}

func TestAMountedFileSurvivesAFullDisk(t *testing.T) {
	s := newScene(t)
	s.write("t.j2", "{{ keys.a }}")
	s.write("live", "")
	Must(t, os.Mkdir(s.path("small"), 0o755))
	Must(t, syscall.Mount("small", s.path("small"), "tmpfs", 0, "size=64k"))
	t.Cleanup(func() { syscall.Unmount(s.path("small"), syscall.MNT_DETACH) })
	s.write("small/file", "old")
	Must(t, syscall.Mount(s.path("small/file"), s.path("live"), "", syscall.MS_BIND, ""))
	t.Cleanup(func() { syscall.Unmount(s.path("live"), syscall.MNT_DETACH) })

	s.put("app/a", strings.Repeat("x", 100_000))
	s.run(1, "no space left", "render", "app", "--once", "--template=t.j2", "--to=live")
	s.holds("live", "old")
}

func TestACheckFindsTheNewFileThroughALinkBesideItsDirectory(t *testing.T) {
	s := newScene(t)
	s.write("t.j2", "{{ keys.a }}")
	s.write("available/a", "good")
	s.write("enabled/other", "good")
	Must(t, os.Symlink("../available/a", s.path("enabled/a")))
	s.put("app/a", "bad")

	const check = `--check=cd "${RENDERED%/a}/../enabled" && echo "sees $(cat a) $(cat other)" && grep -q good a`
	for _, target := range [][]string{{"--to-folder=available", "--prune"}, {"--template=t.j2", "--to=available/a"}} {
		s.run(1, "sees bad good", append([]string{"render", "app", "--once", check}, target...)...)
		s.holds("available/a", "good")
	}
}

// The time until the report is longer than the pause between two rounds.
func TestRenderReportsAnOutage(t *testing.T) {
	s := newScene(t)
	s.put("app/a", "1")
	p := s.start("render", "app", "--to-folder=out", "--command-timeout=6s")
	s.awaitFile("out/a", "1")
	s.server.Kill()
	p.says("; waiting", 1)
}
