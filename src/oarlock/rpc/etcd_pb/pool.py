"""The protobuf descriptor pool in which Oarlock registers its message types.

protobuf's default pool is global and rejects duplicate names. Other Python etcd clients register
`etcdserverpb.…` there, so a private pool lets a program import them alongside Oarlock.
"""

from google.protobuf.descriptor_pool import DescriptorPool

POOL = DescriptorPool()
