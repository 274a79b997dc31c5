package main

// Pods are copies of Kubernetes' exemplar pod in the API server's encoding, in which fields of a fixed width are overwritten.
//
// Equal copies would flatter compression, so these fields get random characters:
//   - for each 10 deployments: the namespace;
//   - for each deployment of 20 pods: its name, hash and UID, the values of labels and annotations, images and their digests, and the
//     names and values of the environment variables that have a literal value;
//   - for each pod: the end of its name, its UID, node, addresses and token volume, and its age within 30 days;
//   - for each version of a pod: container ids, and the seconds of all times.
//
// Pods with neighbouring numbers belong to different deployments. Random letters compress worse than real names do. On the other
// hand, all pods have the same structure, which a real cluster does not.

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"math/rand/v2"
	"slices"
	"strings"
)

const (
	podPrefix               = "/registry/pods/"
	replicas                = 20
	deploymentsPerNamespace = 10
)

// A scope says which pods share the content of a field.
type scope int

const (
	ofNamespace scope = iota
	ofDeployment
	ofPod
	ofVersion
)

type podField struct {
	text     string
	scope    scope
	alphabet string
	offsets  []int
}

// exemplar is the output of tests/kubernetes/exemplar.
type exemplar struct {
	Encoded                        []byte
	Namespace, Name                string
	OfDeployment, OfPod, OfVersion []string
	Times                          []int64
}

type podMaker struct {
	exemplar
	fields              []podField
	timeOffsets         [][]int
	namespaceAt, nameAt int
}

var loadedPods *podMaker

func (r *run) pods() *podMaker {
	if loadedPods == nil {
		// With the flag of `cargo xtask test --rest`, Go finds Kubernetes' packages in its cache.
		text := r.output("go", "run", "-C", repository()+"/tests/kubernetes", "-gcflags=k8s.io/...=-N -l", "./exemplar")
		var e exemplar
		r.must(json.Unmarshal(text, &e))
		loadedPods = newPodMaker(e)
	}
	return loadedPods
}

func newPodMaker(e exemplar) *podMaker {
	m := &podMaker{exemplar: e, namespaceAt: bytes.Index(e.Encoded, []byte(e.Namespace)), nameAt: bytes.Index(e.Encoded, []byte(e.Name))}
	for s, texts := range [][]string{{e.Namespace}, e.OfDeployment, e.OfPod, e.OfVersion} {
		for _, text := range texts {
			m.fields = append(m.fields, podField{text: text, scope: scope(s), alphabet: alphabetOf(text)})
		}
	}

	// Long texts claim their bytes first, because they may contain short ones.
	unclaimed := bytes.Clone(e.Encoded)
	claim := func(text []byte) (offsets []int) {
		for at := bytes.Index(unclaimed, text); at >= 0; at = bytes.Index(unclaimed, text) {
			offsets = append(offsets, at)
			clear(unclaimed[at : at+len(text)])
		}
		return offsets
	}
	slices.SortFunc(m.fields, func(a, b podField) int { return cmp.Or(len(b.text)-len(a.text), cmp.Compare(a.text, b.text)) })
	for i := range m.fields {
		m.fields[i].offsets = claim([]byte(m.fields[i].text))
	}
	m.fields = slices.DeleteFunc(m.fields, func(f podField) bool { return len(f.offsets) == 0 })
	for _, moment := range e.Times {
		m.timeOffsets = append(m.timeOffsets, claim(binary.AppendUvarint(nil, uint64(moment))))
	}
	return m
}

func alphabetOf(text string) string {
	for _, alphabet := range []string{"0123456789", "0123456789abcdef", "ABCDEFGHIJKLMNOPQRSTUVWXYZ"} {
		if strings.Trim(text, alphabet+".-_") == "" {
			return alphabet
		}
	}
	return "abcdefghijklmnopqrstuvwxyz"
}

// value writes a version of pod number i of count into the buffer.
func (m *podMaker) value(buffer []byte, i, count, version int) []byte {
	deployments := (count + replicas - 1) / replicas
	pod := m.variant(buffer, i, i%deployments, version)
	// Random names could collide within a deployment.
	pod[m.nameAt+len(m.Name)-1] = 'a' + byte(i/deployments)
	return pod
}

// variant writes a version of pod number i, which belongs to the deployment, into the buffer.
func (m *podMaker) variant(buffer []byte, i, deployment, version int) []byte {
	pod := append(buffer[:0], m.Encoded...)
	seeds := [...]uint64{
		ofNamespace:  scatter(deployment / deploymentsPerNamespace),
		ofDeployment: scatter(deployment),
		ofPod:        scatter(i),
		ofVersion:    scatter(i) + scatter(version),
	}

	var random rand.PCG
	for place, f := range m.fields {
		random.Seed(seeds[f.scope], scatter(place))
		text := pod[f.offsets[0]:][:len(f.text)]
		for at, letter := range text {
			if lower := letter | 0x20; 'a' <= lower && lower <= 'z' || '0' <= letter && letter <= '9' {
				text[at] = f.alphabet[random.Uint64()>>32*uint64(len(f.alphabet))>>32]
			}
		}
		for _, at := range f.offsets[1:] {
			copy(pod[at:], text)
		}
	}

	// A time is a varint, which has five bytes for all of these years.
	for place, offsets := range m.timeOffsets {
		moment := uint64(m.Times[place]) + seeds[ofPod]%(30*24*3600) + random.Uint64()%60
		for _, at := range offsets {
			binary.PutUvarint(pod[at:], moment)
		}
	}
	return pod
}

// key returns where the API server stores this value.
func (m *podMaker) key(pod []byte) string {
	return podPrefix + string(pod[m.namespaceAt:][:len(m.Namespace)]) + "/" + string(pod[m.nameAt:][:len(m.Name)])
}
