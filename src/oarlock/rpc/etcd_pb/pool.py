"""The protobuf descriptor pool in which Oarlock registers its message types.

protobuf has one default pool per process, which refuses a second definition of the same name. Other Python
clients for etcd register `etcdserverpb.…` there, and a program may import one of them together with Oarlock.
So Oarlock has its own pool.
"""

from google.protobuf.descriptor_pool import DescriptorPool

POOL = DescriptorPool()
