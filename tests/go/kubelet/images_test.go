package kubelet

import (
	"cmp"
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	. "quorate/tests/harness"
)

const (
	// The manual's registry does not exist, so each node gets its images before it needs them.
	etcdRepository  = "registry.example.com/quorate/etcd"
	chartRepository = "registry.example/quorate"
	// The tags of the last release.
	lastEtcdTag  = "v3.7.5-quorate.0.8.0"
	lastChartTag = "0.8.0"
)

// An image is a directory of the workstation, in the format that `docker save` packs.
type image struct {
	name      string
	directory string
}

// imageManifest is the only entry of an image's manifest.json.
type imageManifest struct {
	Config   string
	RepoTags []string
	Layers   []string
}

func (w *workstation) newImage(name string) image {
	return image{name, filepath.Join("images", regexp.MustCompile(`\W`).ReplaceAllString(name, "-"))}
}

func (w *workstation) manifestOf(i image) imageManifest {
	var manifests []imageManifest
	Must(w.t, json.Unmarshal([]byte(read(w.t, w.path(i.directory, "manifest.json"))), &manifests))
	return manifests[0]
}

func (w *workstation) writeJSON(path string, value any) {
	text, err := json.Marshal(value)
	Must(w.t, err)
	w.write(path, string(text))
}

// releasedImage unpacks an image of packaging/build, and names it as a push to a repository does. It keeps its tag.
func (w *workstation) releasedImage(archive, repository string) image {
	packages := absolute(w.t, cmp.Or(os.Getenv("QUORATE_PACKAGES"), "../../../target/packages"))
	found, err := filepath.Glob(filepath.Join(packages, archive+"-[0-9]*-amd64-image.tar"))
	if err != nil || len(found) != 1 {
		w.t.Fatalf("%s must have one image %s, but has %v: run packaging/build, or set QUORATE_PACKAGES", packages, archive, found)
	}

	i := w.newImage(repository)
	w.run("mkdir -p %s && tar -C %[1]s -xf %q", i.directory, found[0])
	manifest := w.manifestOf(i)
	i.name = repository + manifest.RepoTags[0][strings.LastIndex(manifest.RepoTags[0], ":"):]
	manifest.RepoTags = []string{i.name}
	w.writeJSON(filepath.Join(i.directory, "manifest.json"), []imageManifest{manifest})
	return i
}

// emptyImage is the base of the images that stand in for those of other projects.
func (w *workstation) emptyImage(settings map[string]any) image {
	i := w.newImage("empty")
	settings["Env"] = []string{"PATH=/usr/local/bin:/bin"}
	w.writeJSON(filepath.Join(i.directory, "config.json"), map[string]any{"os": "linux", "architecture": "amd64", "config": settings,
		"rootfs": map[string]any{"type": "layers", "diff_ids": []string{}}})
	w.writeJSON(filepath.Join(i.directory, "manifest.json"), []imageManifest{{Config: "config.json"}})
	return i
}

// extend makes an image with one more layer, which a script fills in its working directory. The script can call
// `add PROGRAM PATH`, which also adds the loader and the libraries of the program.
func (w *workstation) extend(base image, name, script string) image {
	i := w.newImage(name)
	digest := w.run(`cp -a %s %s; cd %[2]s; mkdir layer
		add() {
			install -D "$1" "./$2"
			for library in /lib64/ld-linux-x86-64.so.2 $(ldd "$1" 2> /dev/null | grep -o '/\S*'); do install -D "$library" "./$library"; done
		}
		(cd layer; %s)
		tar -C layer -c . | tee added.tar | sha256sum | cut -d' ' -f1; rm -r layer`, base.directory, i.directory, script)
	Must(w.t, os.Rename(w.path(i.directory, "added.tar"), w.path(i.directory, digest+".tar")))

	manifest := w.manifestOf(i)
	var config map[string]any
	Must(w.t, json.Unmarshal([]byte(read(w.t, w.path(i.directory, manifest.Config))), &config))
	rootfs := config["rootfs"].(map[string]any)
	rootfs["diff_ids"] = append(rootfs["diff_ids"].([]any), "sha256:"+digest)
	delete(config, "history")

	w.writeJSON(filepath.Join(i.directory, "config.json"), config)
	w.writeJSON(filepath.Join(i.directory, "manifest.json"),
		[]imageManifest{{"config.json", []string{name}, append(manifest.Layers, digest+".tar")}})
	return i
}

// lastRelease has the program of the last release in an image of this one.
func (w *workstation) lastRelease(current image, name string) image {
	return w.extend(current, name, "install -D "+LastRelease(w.t)+" usr/bin/quorate")
}

func (w *workstation) busyboxImage(name string, settings map[string]any) image {
	return w.extend(w.emptyImage(settings), name, `add "$(command -v busybox)" bin/busybox; mkdir -m 1777 tmp
		for applet in $(bin/busybox --list | grep -vx busybox); do ln -s busybox "bin/$applet"; done`)
}

// etcdImage adds real etcd 3.6 to an image.
func (w *workstation) etcdImage(base image, name string) image {
	return w.extend(base, name, "add "+Of36(w.t, "etcd")+" usr/local/bin/etcd; add "+Of36(w.t, "etcdutl")+" usr/local/bin/etcdutl; add "+
		Programs(w.t).PeerControl+" usr/local/bin/etcdctl")
}

// kubeadmImages builds the images that kubeadm asks for, by the last part of their repository's name.
func (w *workstation) kubeadmImages() map[string]image {
	images := map[string]image{}
	for _, name := range strings.Fields(w.run(`kubeadm config images list --kubernetes-version "$(kubeadm version -o short)"`)) {
		switch program, _, _ := strings.Cut(filepath.Base(name), ":"); program {
		case "pause":
			images[program] = w.busyboxImage(name, map[string]any{"Cmd": []string{"sh", "-c", "trap exit TERM; sleep 1d & wait"}})
		case "etcd":
			images[program] = w.etcdImage(w.emptyImage(map[string]any{}), name)
		case "kube-apiserver", "kube-controller-manager", "kube-scheduler":
			script := `add "$(command -v ` + program + `)" usr/local/bin/` + program
			images[program] = w.extend(w.emptyImage(map[string]any{}), name, script)
		}
	}
	return images
}

// load puts images on a node, as a pull does.
func (w *workstation) load(node string, images ...image) {
	for _, i := range images {
		w.run("tar -C %s -c . | ssh %s ctr --namespace k8s.io images import -", i.directory, node)
	}
}
