{{- if .Values.restore }}
{{- if include "onced.connected" . }}
{{- fail "restore=true is only for `helm template`: a release that owned the volumes would delete them in its next upgrade" }}
{{- end }}
{{- include "onced.checkInitialReplicas" . }}
{{- $name := include "onced.name" . }}
{{- range $i := until (int .Values.replicas) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data-{{ $name }}-{{ $i }}, labels: {app: {{ $name }}}}
spec: {{ include "onced.claim" $ }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-restore-{{ $i }}
  {{- include "onced.podMetadata" (list $ (print $name "-restore") dict) | nindent 2 }}
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  {{- include "onced.pod" $ | nindent 2 }}
  {{- /* A new volume is made where its first pod runs, so these pods are spread like the nodes. */}}
  {{- include "onced.spread" (list $ (print $name "-restore")) | nindent 2 }}
  containers:
    - name: restore
      {{- include "onced.container" $ | nindent 6 }}
      args: [restore, "-", --node-id, {{ $name }}-{{ $i }}, --data-dir, /data]
      stdin: true
      stdinOnce: true
      resources: {{- include "onced.nodeResources" $ | nindent 8 }}
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data-{{ $name }}-{{ $i }}}}]
{{- end }}
{{- end }}
