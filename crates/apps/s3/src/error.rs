//! The errors of S3, and the table from the platform's kinds of error to them.

use std::borrow::Cow;

use http::StatusCode;
use slipring_model::ErrorKind;

/// The result of a step of a request.
pub(crate) type Result<T> = std::result::Result<T, Error>;

macro_rules! codes {
    ($($status:ident: $($code:ident)+;)+) => {
        /// The name by which clients tell errors apart.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Code {
            $($($code,)+)+
        }

        impl Code {
            pub(crate) fn name(self) -> &'static str {
                match self {
                    $($(Self::$code => stringify!($code),)+)+
                }
            }

            pub(crate) fn status(self) -> StatusCode {
                match self {
                    $($(Self::$code)|+ => StatusCode::$status,)+
                }
            }
        }
    };
}

codes! {
    BAD_REQUEST: AuthorizationHeaderMalformed AuthorizationQueryParametersError BadDigest EntityTooLarge IncompleteBody
        InvalidArgument InvalidBucketName InvalidDigest InvalidPart InvalidPartOrder InvalidRequest InvalidURI
        KeyTooLongError MalformedTrailerError MalformedXML MaxMessageLengthExceeded MetadataTooLarge RequestTimeout
        XAmzContentSHA256Mismatch EntityTooSmall InvalidPolicyDocument InvalidTag MalformedPOSTRequest MalformedPolicy
        MaxPostPreDataLengthExceededError;
    FORBIDDEN: AccessDenied AccessForbidden InvalidAccessKeyId RequestTimeTooSkewed SignatureDoesNotMatch;
    NOT_FOUND: NoSuchBucket NoSuchKey NoSuchUpload NoSuchBucketPolicy NoSuchCORSConfiguration NoSuchLifecycleConfiguration
        NoSuchTagSet;
    METHOD_NOT_ALLOWED: MethodNotAllowed;
    CONFLICT: BucketAlreadyExists BucketAlreadyOwnedByYou BucketNotEmpty OperationAborted;
    PRECONDITION_FAILED: PreconditionFailed;
    RANGE_NOT_SATISFIABLE: InvalidPartNumber InvalidRange;
    INTERNAL_SERVER_ERROR: InternalError OutcomeUnknown;
    NOT_IMPLEMENTED: NotImplemented;
    SERVICE_UNAVAILABLE: ServiceUnavailable SlowDown;
}

/// The failure of a request. Nothing has changed, unless the code is `OutcomeUnknown`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Error {
    pub(crate) code: Code,
    pub(crate) message: Cow<'static, str>,
}

impl Code {
    /// An error with this code.
    pub(crate) fn because(self, message: impl Into<Cow<'static, str>>) -> Error {
        Error { code: self, message: message.into() }
    }
}

impl Error {
    /// The refusal of a feature of S3 that this port lacks.
    pub(crate) fn lacking(feature: impl std::fmt::Display) -> Self {
        Code::NotImplemented.because(format!("Slipring does not implement {feature}; nothing was changed"))
    }
}

impl From<slipring_model::Error> for Error {
    fn from(error: slipring_model::Error) -> Self {
        let code = match error.kind {
            ErrorKind::Invalid => Code::InvalidRequest,
            ErrorKind::Conflict => Code::OperationAborted,
            ErrorKind::Unavailable => Code::ServiceUnavailable,
            ErrorKind::Overloaded => Code::SlowDown,
            // S3 has no such code. Clients retry after any error with the status 500.
            ErrorKind::OutcomeUnknown => Code::OutcomeUnknown,
            ErrorKind::Forbidden => Code::AccessDenied,
            _ => Code::InternalError,
        };
        code.because(error.message)
    }
}
