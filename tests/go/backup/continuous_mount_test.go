package backup

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

const lacksBackup = "the directory lacks this backup: mount its file system"

// volume is a place that each member mounts in a namespace of its own. Outside of those, the mount point stays bare.
type volume struct {
	*place
	point string
}

func newVolume(t *testing.T) *volume {
	if os.Geteuid() != 0 {
		t.Fatal("a mount needs root")
	}
	return &volume{newPlace(t), t.TempDir()}
}

// attach gives a member the mount at its next starts.
func (v *volume) attach(s *Server) {
	s.Wrapper = []string{"unshare", "--mount", "sh", "-ec", `mount --bind "$0" "$1"; shift; exec "$@"`, v.path, v.point}
}

// detach lets a member start without the mount, which it can get later.
func (v *volume) detach(s *Server) { s.Wrapper = []string{"unshare", "--mount"} }

func (v *volume) mount(members ...*Server) {
	for _, s := range members {
		Succeed(v.t, "", "nsenter", "--mount", "--target", fmt.Sprint(s.PID()), "mount", "--bind", v.path, v.point)
	}
}

func (v *volume) unmount(members ...*Server) {
	for _, s := range members {
		Succeed(v.t, "", "nsenter", "--mount", "--target", fmt.Sprint(s.PID()), "umount", "--lazy", v.point)
	}
}

func (v *volume) staysBare() {
	v.t.Helper()
	if written, err := os.ReadDir(v.point); err != nil || len(written) > 0 {
		v.t.Errorf("the bare mount point holds %v: %v", written, err)
	}
}

// hasNoGap checks that the volume holds one series with every revision.
func (v *volume) hasNoGap() {
	v.t.Helper()
	if list := v.backup("list"); list.Code != 0 || strings.Count(list.Stdout, "any moment from") != 1 {
		v.t.Errorf("%+v", list)
	}
}

// hang covers the mount with a file system that never answers.
func (v *volume) hang(s *Server) {
	device, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	Must(v.t, err)
	v.t.Cleanup(func() { device.Close() })

	mount := exec.Command("nsenter", "--mount", "--target", fmt.Sprint(s.PID()), "mount", "--internal-only", "--no-canonicalize",
		"--types=fuse", "--options=fd=3,rootmode=40000,user_id=0,group_id=0", "hung", v.point)
	mount.ExtraFiles = []*os.File{device}
	Must(v.t, mount.Run())
}

func TestABackupWhoseMountHangsCanBeStopped(t *testing.T) {
	v := newVolume(t)
	s := NewServer(t, Programs(t).Server, "m", "--quorate-backup-to", v.point)
	v.attach(s)
	v.write(Begun(s), "uploaded")

	v.hang(s)
	v.expect(v.ctl(s, "backup", "stop"), 1, "the backup has stopped, but")
	v.expect(v.ctl(s, "backup", "stop"), 1, "no backup is running")
}

func TestAMountThatHangsDelaysNoLaterSeries(t *testing.T) {
	v := newVolume(t)
	s := NewServer(t, Programs(t).Server, "m", "--quorate-backup-to", v.point)
	v.attach(s)
	v.write(Begun(s), "uploaded")
	v.hang(s)
	PutKey(t, s, "k", "its upload hangs")
	v.expect(v.ctl(s, "backup", "stop"), 1, "lacks the changes after")

	v.unmount(s)
	v.expect(v.ctl(s, "backup", "start", v.point), 0, "running since")
	v.write(s, "mounted again")
	v.expect(v.value(), 0, "mounted again")
}

func TestAStopLeavesASeriesThatHasBegunWhileItWaited(t *testing.T) {
	v := newVolume(t)
	s := NewServer(t, Programs(t).Server, "m", "--quorate-backup-to", v.point)
	v.attach(s)
	v.write(Begun(s), "uploaded")
	v.hang(s)

	// The command asks for the status first.
	calls := func() int {
		_, page := Page(t, s.ClientURL+"/metrics")
		count, err := strconv.Atoi(regexp.MustCompile(`grpc_server_started_total\{grpc_method="Backup".* (\d+)`).FindStringSubmatch(page)[1])
		Must(t, err)
		return count
	}
	before := calls()
	var stop sync.WaitGroup
	defer stop.Wait()
	stop.Go(func() { v.expect(v.ctl(s, "backup", "stop"), 1, "started again meanwhile") })
	Eventually(t, noticeLimit, "the stop", func() error {
		if now := calls(); now < before+2 {
			return Wanted("%v calls", now)
		}
		return nil
	})
	v.expect(v.ctl(s, "backup", "start", t.TempDir()), 0, "running since")
}

func TestABackupWaitsForItsMount(t *testing.T) {
	v := newVolume(t)
	s := NewServer(t, Programs(t).Server, "m", "--quorate-backup-to", v.point)
	v.attach(s)
	v.write(Begun(s), "mounted")

	v.unmount(s)
	unmounted := fmt.Sprint(PutKey(t, s, "k", "unmounted"))
	v.await(s, 1, lacksBackup)
	if _, metrics := Page(t, s.ClientURL+"/metrics"); !strings.Contains(metrics, "\nquorate_backup_problem 1\n") {
		t.Error("the metric shows no problem")
	}
	v.expect(v.ctl(s, "health"), 0, lacksBackup)

	v.detach(s)
	restart(s)
	PutKey(t, s, "k", "restarted")
	for _, words := range [][]string{{}, {v.point}, {"file://" + v.point + "/"}} {
		v.expect(v.ctl(s, append([]string{"backup", "start"}, words...)...), 1, "If the backup was destroyed, add --new-destination")
	}
	for _, words := range [][]string{{"list"}, {"verify"}, {"prune"}, {"restore", "--data-dir", filepath.Join(t.TempDir(), "new")}} {
		v.expect(RunTool(t, "", v.quorate, append(append([]string{"backup"}, words...), v.point)...), 1, "mount its file system")
	}
	v.await(s, 1, lacksBackup)

	v.mount(s)
	v.await(s, 0, "Everything is uploaded.")
	v.expect(v.value(), 0, "restarted")
	v.expect(v.value("--at", unmounted), 0, "unmounted")
	v.hasNoGap()
	v.staysBare()
}

func TestAMemberWithTheMountTakesTheUploadOver(t *testing.T) {
	v := newVolume(t)
	c := StartClusterOf(t, Programs(t).Server, 3, v.attach)
	leader := c.Leader()
	v.expect(v.ctl(leader, "backup", "start", v.point), 0, "running since")
	v.write(leader, "all")

	// The followers are the first to upload, and the first to take over.
	followers := c.Followers()
	v.unmount(followers...)
	PutKey(t, leader, "k", "one")
	Eventually(t, noticeLimit, "the upload", func() error {
		if got := v.value(); got.Stdout != "one\n" {
			return Wanted("%+v", got)
		}
		return nil
	})
	v.await(leader, 1, "could not take over: "+lacksBackup)

	v.mount(followers...)
	v.write(leader, "again")
	v.hasNoGap()
	v.staysBare()
}

func TestADirectoryOfTheLastReleaseIsKnownDuringAndAfterAnUpgrade(t *testing.T) {
	v := newVolume(t)
	c := StartClusterOf(t, LastRelease(t), 3, v.attach)
	first := c.Members[0]
	v.expect(v.ctl(first, "backup", "start", v.point), 0, "running since")
	for _, s := range c.Members {
		v.write(first, "before "+s.Name)
		c.Change(s, syscall.SIGTERM, Programs(t).Server)
		c.AwaitReady()
	}
	v.write(first, "upgraded")

	v.unmount(c.Members...)
	PutKey(t, first, "k", "unmounted")
	v.await(first, 1, "cannot upload: "+lacksBackup)
	v.mount(c.Members...)
	v.await(first, 0, "Everything is uploaded.")
	v.expect(v.value(), 0, "unmounted")
	v.hasNoGap()
	v.staysBare()
}

// Earlier releases have left series in bare mount points.
func TestAnotherSeriesInTheMountPointIsNotTakenForTheBackup(t *testing.T) {
	v := newVolume(t)
	Must(t, os.Mkdir(filepath.Join(v.point, "2020-01-01T00-00-00.000-0123456789abcdef"), 0o700))
	s := NewServer(t, Programs(t).Server, "m", "--quorate-backup-to", v.point)
	v.attach(s)
	v.write(Begun(s), "mounted")

	v.unmount(s)
	PutKey(t, s, "k", "unmounted")
	v.await(s, 1, lacksBackup)
	v.mount(s)
	v.await(s, 0, "Everything is uploaded.")
	v.hasNoGap()
}

func TestNoBackupBeginsInAMountPointThatFstabLists(t *testing.T) {
	v := newVolume(t)
	table := filepath.Join(t.TempDir(), "fstab")
	link := filepath.Join(t.TempDir(), "link")
	Must(t, os.Symlink(v.point, link))
	s := NewServer(t, Programs(t).Server, "m")
	Must(t, os.WriteFile(table, []byte("tmpfs "+link+" tmpfs defaults 0 0\n"), 0o600))
	s.Wrapper = []string{"unshare", "--mount", "sh", "-ec", `mount --bind "$0" /etc/fstab; exec "$@"`, table}
	v.expect(v.ctl(Begun(s), "backup", "start", link), 1, link+" is not mounted")

	// The absent disk above the mount point is no obstacle once the mount is there.
	lines := "tmpfs " + v.point + " tmpfs defaults 0 0\n/dev/absent " + filepath.Dir(v.point) + " ext4 nofail 0 0\n"
	Must(t, os.WriteFile(table, []byte(lines), 0o600))
	v.expect(v.ctl(s, "backup", "start", v.point), 1, v.point+" is not mounted")

	Succeed(t, "", "nsenter", "--mount", "--target", fmt.Sprint(s.PID()), "mount", v.point)
	v.expect(v.ctl(s, "backup", "start", v.point), 0, "running since")
	v.write(s, "mounted")
	v.staysBare()
}

func TestAWipedMemberWaitsForTheBindMountOfItsBackup(t *testing.T) {
	v := newVolume(t)
	s := NewServer(t, Programs(t).Server, "m", "--quorate-backup-to", v.point)
	table := filepath.Join(t.TempDir(), "fstab")
	Must(t, os.WriteFile(table, []byte(v.path+" "+v.point+" none bind 0 0\n"), 0o600))
	mounting := func(script string) []string {
		return []string{"unshare", "--mount", "sh", "-ec", `mount --bind "$0" /etc/fstab; ` + script + `; shift; exec "$@"`, table, v.point}
	}
	s.Wrapper = mounting(`mount "$1"`)
	v.write(Begun(s), "mounted")
	s.Kill()
	Must(t, os.RemoveAll(s.DataDir))

	// The sandbox of a service binds the bare directory onto itself.
	s.Wrapper = mounting(`mount --bind "$1" "$1"`)
	s.Start("", "new")
	s.AwaitLog("this member has no data, and waits for a place in its cluster")
	if !strings.Contains(s.LogText(), v.point+" is not mounted") {
		t.Error("the log does not name the missing mount")
	}
	v.staysBare()
}

func TestACopyOfTheSeriesInTheMountPointGetsNoUploads(t *testing.T) {
	v := newVolume(t)
	s := NewServer(t, Programs(t).Server, "m", "--quorate-backup-to", v.point)
	table := filepath.Join(t.TempDir(), "fstab")
	Must(t, os.WriteFile(table, []byte(v.path+" "+v.point+" none bind 0 0\n"), 0o600))
	s.Wrapper = []string{"unshare", "--mount", "sh", "-ec", `mount --bind "$0" /etc/fstab; mount "$1"; shift; exec "$@"`, table, v.point}
	v.write(Begun(s), "mounted")
	// A file that is being uploaded may vanish during the copy.
	RunTool(t, "", "cp", "--archive", v.path+"/.", v.point)

	v.unmount(s)
	PutKey(t, s, "k", "unmounted")
	v.await(s, 1, "is not mounted")
	v.mount(s)
	v.write(s, "mounted again")
	v.hasNoGap()
}

func TestWhichLinesOfFstabStopANewBackup(t *testing.T) {
	for name, c := range map[string]struct {
		table, mounts string
		code          int
	}{
		"a link to the directory":   {"nas:/b DIR/link nfs defaults", "true", 1},
		"an old series in it":       {"nas:/b DIR/backup nfs defaults", "mkdir DIR/backup/2026-11-20T14-30-01.000-0000000000000003", 1},
		"a bound bare mount point":  {"nas:/b DIR/nas nfs nofail\nDIR/nas DIR/backup none bind", "mount DIR/backup", 1},
		"noauto on the directory":   {"nas:/b DIR/backup nfs noauto", "true", 1},
		"noauto above it":           {"/dev/sr0 DIR auto noauto", "true", 0},
		"a source that is hidden":   {"DIR/nas/b DIR/backup none bind", "mkdir DIR/nas/b; mount DIR/backup; mount -t tmpfs none DIR/nas", 0},
		"a volume of its container": {"/dev/absent DIR/backup ext4 defaults", "mount --bind DIR/nas DIR/backup", 0},
	} {
		t.Run(name, func(t *testing.T) {
			v := newVolume(t)
			placed := strings.NewReplacer("DIR", v.point).Replace
			Succeed(t, v.point, "sh", "-ec", `mkdir nas backup; ln -s backup link; echo "$0" > fstab`, placed(c.table))
			s := NewServer(t, Programs(t).Server, "m")
			s.Wrapper = []string{"unshare", "--mount", "sh", "-ec", placed("mount --bind DIR/fstab /etc/fstab; " + c.mounts + `; exec "$@"`), "sh"}
			v.expect(v.ctl(Begun(s), "backup", "start", placed("DIR/backup")), c.code, []string{"running since", "is not mounted"}[c.code])
		})
	}
}

// restoredOn returns a member that is restored from the volume's backup, has the mount point in its flag, and starts without the mount.
func restoredOn(v *volume, restore func(original *Server) []string) *Server {
	original := NewServer(v.t, Programs(v.t).Server, "m", "--quorate-backup-to", v.point)
	v.attach(original)
	v.write(Begun(original), "original")

	s := NewServer(v.t, Programs(v.t).Server, "m", "--quorate-backup-to", v.point+"/")
	flags := []string{"--data-dir", s.DataDir, "--name=m", "--initial-cluster=m=" + s.PeerURL, "--initial-advertise-peer-urls", s.PeerURL}
	v.expect(RunTool(v.t, "", v.quorate, append(restore(original), flags...)...), 0, "")
	v.detach(s)
	return Begun(s)
}

func TestARestoredBackupWaitsForItsMount(t *testing.T) {
	v := newVolume(t)
	s := restoredOn(v, func(*Server) []string { return []string{"backup", "restore", v.path} })
	v.await(s, 1, lacksBackup)
	v.mount(s)
	v.write(s, "restored")
	v.staysBare()
}

func TestABackupThatBeganInABareMountPointSaysHowToGoOn(t *testing.T) {
	v := newVolume(t)
	s := restoredOn(v, func(original *Server) []string {
		file := filepath.Join(t.TempDir(), "snapshot.db")
		v.expect(v.ctl(original, "snapshot", "save", file), 0, "")
		return []string{"utl", "snapshot", "restore", file}
	})
	v.write(s, "bare")

	v.mount(s)
	PutKey(t, s, "k", "mounted")
	v.await(s, 1, "If the backup began without the mount")
	v.expect(v.ctl(s, "backup", "start"), 1, "add --new-destination")
	v.expect(v.ctl(s, "backup", "start", "--new-destination"), 0, "running since")
	v.write(s, "again")
}

func TestAnotherSpellingOfTheFlagIsNoNewDestination(t *testing.T) {
	v := newVolume(t)
	s := NewServer(t, Programs(t).Server, "m", "--quorate-backup-to", v.point)
	v.attach(s)
	v.write(Begun(s), "mounted")

	v.detach(s)
	s.AddFlags("--quorate-backup-to", v.point+"/")
	restart(s)
	PutKey(t, s, "k", "unmounted")
	v.await(s, 1, lacksBackup)
	v.mount(s)
	v.await(s, 0, "Everything is uploaded.")
	v.hasNoGap()
	v.staysBare()
}

func TestARecoveredBackupWaitsForItsMount(t *testing.T) {
	v := newVolume(t)
	flags := []string{"--initial-cluster-token=mount", "--quorate-backup-to=" + v.point}
	s := NewServer(t, Programs(t).Server, "m", flags...)
	members := "m=" + s.PeerURL
	v.attach(s)
	s.Start(members, "auto")
	s.AwaitReady()
	v.write(s, "mounted")
	v.unmount(s)

	recovery := func(words ...string) Output {
		own := []string{"recover", "--yes", "--name=m", "--initial-advertise-peer-urls", s.PeerURL, "--initial-cluster", members}
		return RunTool(t, "", v.quorate, slices.Concat(own, flags, words)...)
	}
	fence := regexp.MustCompile(`--fence=[0-9a-f]+`).FindString(recovery("--from=m").Stderr)
	v.expect(recovery("--from=backup", fence), 1, "mount its file system")
	v.expect(recovery("--from=m", fence), 0, "Backup: waits, because "+v.point+" holds no backup")

	s.CloseConn()
	PutKey(t, s, "k", "recovered")
	v.await(s, 1, lacksBackup)
	v.mount(s)
	v.await(s, 0, "Everything is uploaded.")
	v.expect(v.value(), 0, "recovered")
	v.staysBare()
}
