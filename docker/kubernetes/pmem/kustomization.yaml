# Stores data in persistent memory, provisioned by PMEM-CSI as ext4 with -o dax.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../base]
patches:
  - target: { kind: StatefulSet, name: cairn }
    patch: |
      - op: add
        path: /spec/volumeClaimTemplates/0/spec/storageClassName
        value: pmem-csi-sc-ext4
