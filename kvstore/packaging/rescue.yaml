# Makes a backup from the volume of a stopped node of the Helm chart. Set the image and both claims.
apiVersion: v1
kind: Pod
metadata:
  name: rescue
spec:
  restartPolicy: Never
  enableServiceLinks: false
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 1000
    runAsGroup: 1000
    fsGroup: 1000
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: rescue
      image: registry.example/kvstore:v1
      args: [backup, save, /backups/rescue.backup, --data-dir, /data/node]
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /data, readOnly: true}
        - {name: backups, mountPath: /backups}
  volumes:
    # The claim of node N ends in N - 1.
    - name: data
      persistentVolumeClaim: {claimName: data-db-kvstore-2}
    # Needs space for the backup and for a temporary copy of the data.
    - name: backups
      persistentVolumeClaim: {claimName: backups}
