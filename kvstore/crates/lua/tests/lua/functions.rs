//! Function libraries.

use bytes::BytesMut;
use kvstore_lua::{FunctionLibrary, Host, Invocation, Version};

/// Answers a `redis.call` with the reply of the library's second function.
struct Reentrant<'a>(&'a FunctionLibrary);

impl Host for Reentrant<'_> {
    fn call(&mut self, _: &[&[u8]], _: Version, reply: &mut BytesMut) -> u64 {
        self.0.call(1, &Invocation::default(), &mut Reentrant(self.0), reply).0.unwrap();
        0
    }
}

#[test]
fn overlapping_calls_neither_wait_for_each_other_nor_share_variables() {
    let source = b"#!lua name=l
        local count = 0
        redis.log(redis.LOG_NOTICE, 'loaded')
        redis.register_function('outer', function() count = 10 return {redis.call('x'), count} end)
        redis.register_function('inner', function() count = count + 1 return count end)";
    let mut logged = Vec::new();
    let library = FunctionLibrary::load(source, &mut |_, message| logged.push(message.to_vec())).unwrap();
    let call = || {
        let mut reply = BytesMut::new();
        let (outcome, steps_left) =
            library.call(0, &Invocation::default(), &mut Reentrant(&library), &mut reply);
        assert_eq!((outcome, &reply[..]), (Ok(()), &b"*2\r\n:1\r\n:10\r\n"[..]));
        steps_left
    };
    assert_eq!([call(), call()], [call(); 2]);
    assert_eq!(logged, [b"loaded"]);
}
